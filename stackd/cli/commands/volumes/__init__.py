"""The `stackd volume` and `stackd backup` commands."""
