"""Readers that convert the YAML tree of a stack file to a typed document, and report every invalid key or value."""
