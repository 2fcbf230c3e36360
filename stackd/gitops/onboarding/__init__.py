"""The proposals of `stackd import repo` for an existing repository."""
