"""Looks after a node while it has no leader (docs/design/048-offline-nodes.md)."""
