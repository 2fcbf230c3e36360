"""The `stackd image` and `stackd registry` commands."""
