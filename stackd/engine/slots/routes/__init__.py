"""The tasks that visitors need, and the requests that wait for them."""
