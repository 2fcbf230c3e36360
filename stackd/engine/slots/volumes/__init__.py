"""Where each replica's data is, and what waits for it."""
