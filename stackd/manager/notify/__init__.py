"""Notifications about the cluster's problems, and commit statuses for git forges.

`topics` turns the list of problems into notifications and picks their targets, `schedule` decides when they are due, `pending`
does the same for commit statuses, and `sender` delivers both.
"""
