"""Converts a stack document to the Docker Engine API requests that `docker stack deploy` would send.

Like the Docker CLI, this package checks only that a request can be built. Semantic checks are in `spec.check`.
"""
