"""Finds data in the writable layers of tasks, and keeps the ended containers that have some (design/volumes)."""
