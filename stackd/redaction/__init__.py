"""Hides values in output that leaves the cluster: comments, commit statuses, chat messages and plans in logs. No I/O.

Its readers have no role in the cluster, so what it shows depends on where a value came from, and not on who asked
(design/access).
"""
