"""Validates a task spec and translates it into a runtime configuration: mounts, privileges, seccomp and image defaults."""
