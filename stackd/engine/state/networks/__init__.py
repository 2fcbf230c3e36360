"""Cluster networks: their addresses, their encryption, and the paths between nodes."""
