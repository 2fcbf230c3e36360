"""Converts the bytes of a file to a YAML tree with positions, and plain data back to text."""
