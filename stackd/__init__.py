"""stackd makes a cluster of container hosts run exactly what a git repository says."""

__version__ = "1.1.0.dev0"
