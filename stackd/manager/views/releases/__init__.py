"""Deployments and their results."""
