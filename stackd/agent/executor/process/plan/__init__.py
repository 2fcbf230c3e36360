"""Validation of a task spec and its translation into a monitor plan: mounts, privileges, seccomp and image defaults."""
