"""The point from which a disk counts as filling up."""

FILLING_PERCENT = 85
"""Usage of a disk's space or inodes from which it is reported as a problem."""
