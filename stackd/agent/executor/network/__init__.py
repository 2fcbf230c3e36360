"""Networking that is common to tasks run with and without Docker: overlay interfaces, DNS, hosts files and port handling."""
