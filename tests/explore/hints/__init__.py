"""Tests that run the commands in hints, in the state that printed them."""
