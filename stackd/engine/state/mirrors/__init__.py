"""Queries about mirrors, which keep volumes on two nodes (design/mirrors). `engine.mirrors` has the decisions.

A mirror belongs to its volumes. Its *members* are the services that mount one of them, whether or not they have the key.
"""
