"""Compares how ordinary but untidy stacks fare on earlier releases and on the checkout (`make test-untidy`)."""
