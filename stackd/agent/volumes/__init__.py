"""Volume operations on a node: backup, restore, moves to another node, and removal."""
