"""Commands for the cluster's settings, its cluster file and its clock."""
