"""Predicts the effect of a commit without deploying it.

- `planner`: computes the plan of a source's commit.
- `text`: formats a plan for readers who don't have the stack files.
- `empty_cluster`: checks files against an empty cluster in memory, as for `stackd validate`.
"""
