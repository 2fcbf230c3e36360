"""The `stackd network`, `stackd config` and `stackd secret` commands, including SOPS file encryption."""
