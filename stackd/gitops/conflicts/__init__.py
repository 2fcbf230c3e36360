"""Conflicts between the stacks of a repository, and between its environments."""
