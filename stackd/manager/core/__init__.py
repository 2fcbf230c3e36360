"""The loop that makes all changes to the cluster state (`Writer`), the loop for the leader's background work (`Controller`),
and interfaces that the manager's other packages share.
"""
