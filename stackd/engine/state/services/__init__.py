"""The rules for running a service's tasks that several stages, or both managers and nodes, apply."""
