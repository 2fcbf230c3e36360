"""The writer loop, the controller loop, and interfaces that the manager's other packages share."""
