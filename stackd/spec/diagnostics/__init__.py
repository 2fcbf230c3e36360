"""Errors and warnings: collecting them, finding their positions in the files, and formatting them."""
