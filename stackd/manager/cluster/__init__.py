"""Cluster membership and administration: joining, promotion and demotion, and backups of the cluster state."""
