"""Rebuilding a cluster from git: the export of its cluster file, the prediction of a rebuild, and its progress."""
