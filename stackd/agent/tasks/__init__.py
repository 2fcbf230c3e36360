"""The tasks of a node: their state machines, on-disk state, status reports, mounted files, and fencing during a partition."""
