"""Backups, and data that is at risk or in doubt."""
