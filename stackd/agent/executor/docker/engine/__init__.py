"""The Docker Engine API: the docker-py adapter, thread pools, events, logs, exec, and the mapping to and from JSON."""
