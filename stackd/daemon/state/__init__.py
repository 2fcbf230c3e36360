"""The node's data directory: its identity, its certificate and a manager's copy of the CA."""
