"""The resource usage of services, which the leader collects from the nodes and keeps in memory."""
