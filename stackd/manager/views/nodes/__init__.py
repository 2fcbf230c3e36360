"""Nodes, their disks, and the networks between them."""
