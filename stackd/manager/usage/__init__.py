"""The resource usage of services and hosts, which the leader collects from the nodes."""
