"""Messages by which a manager reads the resource usage of a node's tasks. They need the node feature `LEVEL_6_SPECS`."""

from __future__ import annotations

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


class UsageRequest(Record, tag="usage-request"):
    """Request for the resource usage of a node's running tasks."""

    request: int


class UsageReport(Record, tag="usage-report"):
    """The usage of the tasks that the agent could measure. `at_ns` is the time on the node's monotonic clock."""

    request: int
    at_ns: int
    tasks: tuple[TaskCounters, ...]
