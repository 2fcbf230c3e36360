"""Stacks and previews, and the warnings about those that otherwise work."""
