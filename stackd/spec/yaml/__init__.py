"""From the bytes of a file to a YAML tree with positions, and from plain data back to text."""
