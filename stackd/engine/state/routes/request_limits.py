"""Limits of the requests that wait for a task, shared by the engine, the proxy and the packet filters (design/routes)."""

WAIT_SECONDS = 30
"""Longest time for which a request or a new TCP connection waits for its service's next task."""

WAITING_PER_ROUTE, WAITING_IN_ALL = 250, 1_000
"""Most requests that wait on one entry node. Each takes two of the proxy's connections, and buffers for its body."""
