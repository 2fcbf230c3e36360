"""Converts a parsed stack file to the `StackSpec` that the rest of stackd uses: applies defaults, loads configs and secrets,
and replaces references with cluster-wide names.
"""
