"""Looks after a node while it has no leader (design/nodes)."""
