"""The location of each replica's data, and what waits for it."""
