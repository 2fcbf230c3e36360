"""Compares how ordinary but untidy stacks fare on the previous release and on the checkout (`make test-untidy`)."""
