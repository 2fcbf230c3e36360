"""Outcomes: how each deployment ended, and the history of revisions."""
