"""Authorization of callers, the cluster's certificate authority, and autolock."""
