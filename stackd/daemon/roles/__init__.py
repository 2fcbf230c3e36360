"""The roles that a node can have (idle, locked, worker and manager), and the supervisor that switches between them."""
