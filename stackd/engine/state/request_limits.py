"""Limits of the requests that wait for a task, shared by the engine and the proxy (design/066)."""

WAIT_SECONDS = 30
"""Longest time for which a request waits for its route's next task."""

WAITING_PER_ROUTE, WAITING_IN_ALL = 250, 1_000
"""Most requests that wait on one entry node. Each takes two of the proxy's connections, and buffers for its body."""
