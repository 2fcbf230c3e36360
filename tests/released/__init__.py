"""Checks the compatibility promise: what any release has stored opens, and a cluster rolls from the previous release."""
