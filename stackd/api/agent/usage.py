"""Messages by which a manager reads the resource usage of a node's tasks and host."""

from __future__ import annotations

from stackd.api.agent.query import QueryRequest, QueryResponse
from stackd.base.ids import TaskId
from stackd.base.records import Record


class TaskCounters(Record):
    """The resource usage of a running task. All but `memory_bytes` and `threads` are totals since the task started."""

    id: TaskId
    cpu_ns: int = 0
    memory_bytes: int = 0
    received_bytes: int = 0
    sent_bytes: int = 0
    read_bytes: int = 0
    written_bytes: int = 0
    threads: int = 0


class UsageRequest(QueryRequest, tag="usage-request"):
    """Request for the resource usage of a node's running tasks."""


class UsageReport(QueryResponse, tag="usage-report"):
    """The usage of the tasks that the agent could measure. `at_ns` is the time on the node's monotonic clock."""

    at_ns: int
    tasks: tuple[TaskCounters, ...]


class HostUsageRequest(QueryRequest, tag="host-usage-request"):
    """Request to measure the usage of a node's whole host, which takes a second."""


class HostUsageReport(QueryResponse, tag="host-usage-report"):
    """The share of the time of all CPUs that wasn't idle, and the memory that isn't available. None means unknown."""

    busy_share: float | None = None
    used_memory_bytes: int | None = None
