"""Reads the stacks and settings in a git repository or a directory. `manager.sources` decides what to deploy of them."""
