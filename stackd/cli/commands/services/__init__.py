"""The `stackd service`, `ps`, `why` and `events` commands."""
