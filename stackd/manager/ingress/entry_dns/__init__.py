"""Keeps the A and AAAA records of the listed names on the entry nodes that work (design/routes).

`health` judges the nodes, `decide` chooses the edits, `records` follows what the provider lists, and `controller` has the I/O.
"""
