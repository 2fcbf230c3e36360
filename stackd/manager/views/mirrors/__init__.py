"""Mirrors as users see them. `listing` derives the one view that `problems`, `losses`, commands and the dashboard read."""
