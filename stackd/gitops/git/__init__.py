"""Access to a git remote: its URL, its credentials, its refs, and a local mirror of it."""
