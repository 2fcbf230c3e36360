"""Logs of tasks on this node: reading their files, keeping them after removal, and serving them to the manager."""
