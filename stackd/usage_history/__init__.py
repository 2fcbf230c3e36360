"""Thirty days of usage, requests and events: the rows, how they merge, and the files in which a node keeps them."""
