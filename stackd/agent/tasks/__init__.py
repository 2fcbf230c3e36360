"""The tasks of a node: their state machines, on-disk state, status reports and mounted files, and stopping them when the node
is cut off from the managers.
"""
