"""Measurement of the resources that this node's tasks use, and the node's history."""
