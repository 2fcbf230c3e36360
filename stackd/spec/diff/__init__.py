"""The differences between two specs, in the keys and lines of their stack files."""
