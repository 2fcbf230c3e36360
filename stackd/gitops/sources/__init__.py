"""The two kinds of source, a git repository and a watched directory, which each produce snapshots."""
