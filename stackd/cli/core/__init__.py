"""Infrastructure shared by all CLI commands: per-run state, common options, command groups, remote access contexts and error
handling.
"""
