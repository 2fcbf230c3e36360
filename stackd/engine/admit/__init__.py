"""Admission: validates the engine's inputs and writes them to the uncommitted state before the other stages run.

A command is either applied completely or rejected with a message and no change. Reports from nodes never fail: late, foreign or
unknown entries in them are ignored.
"""
