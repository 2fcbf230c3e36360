"""The events that the cluster keeps: the recent ones, and the audit log."""
