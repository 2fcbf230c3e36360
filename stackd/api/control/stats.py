"""RPCs for the resource usage of services and hosts. They change nothing, and write no events."""

from __future__ import annotations

from stackd.api.rpc.method import Empty, Message, Unary, methods_in
from stackd.api.rpc.scope import Scope, Targets
from stackd.api.views import View
from stackd.engine.state.values import UserRole


class TaskStats(View, frozen=True, kw_only=True):
    """Resource usage of one task. A `cpu_percent` of 100 is one CPU. I/O counters are totals since the task started. Without a
    memory limit, `memory_limit_bytes` is the node's memory.
    """

    task: str
    node: str
    cpu_percent: float
    memory_bytes: int
    memory_limit_bytes: int
    received_bytes: int
    sent_bytes: int
    read_bytes: int
    written_bytes: int
    threads: int


class UnmeasuredTask(View, frozen=True, kw_only=True):
    """A running task whose resource usage is unknown. If `error` is empty, its node responds but can't measure it, because its
    Docker Engine is on another host. The client can then still get the usage through a Docker API stats request.
    """

    id: str
    task: str
    node: str
    error: str = ""


class ServiceUsage(View, frozen=True, kw_only=True):
    """The resource usage of a service's running tasks. `memory_limit_bytes` is the sum of their limits, or 0 if any task has no
    limit. `restarts` counts the task restarts of the last hour, or is None if they are unknown.
    """

    service: str
    stack: str
    tasks: tuple[TaskStats, ...] = ()
    unmeasured: tuple[UnmeasuredTask, ...] = ()
    memory_limit_bytes: int = 0
    restarts: int | None = None


class StatsRequest(Message, frozen=True, kw_only=True):
    """Request to measure the resource usage of the named services, or of all services, over one second."""

    services: tuple[str, ...] = ()


class Stats(Message, frozen=True, kw_only=True):
    items: tuple[ServiceUsage, ...]


class StatsHistoryRequest(Message, frozen=True, kw_only=True):
    """Request for the last hour's resource usage of a stack, or of one `service` in it."""

    stack: str
    service: str = ""


class UsagePoint(View, frozen=True, kw_only=True):
    """The resource usage in the sampling interval that ended `age_seconds` ago. A value is None if nothing could be
    measured.
    """

    age_seconds: int
    cpu_percent: float | None
    memory_bytes: float | None
    received_bytes_per_second: float | None
    sent_bytes_per_second: float | None
    restarts: int


class StatsHistory(Message, frozen=True, kw_only=True):
    """Resource usage over time, oldest first. Only the dashboard of the previous release asks for it."""

    points: tuple[UsagePoint, ...]


class HostStats(View, frozen=True, kw_only=True):
    """The usage of a node's host by all programs. A `busy_share` of 1 means that no CPU was idle. None means unknown."""

    node_id: str
    busy_share: float | None
    used_memory_bytes: int | None


class HostStatsList(Message, frozen=True, kw_only=True):
    """The hosts that could be measured."""

    items: tuple[HostStats, ...]


_SERVICES = Scope(lambda request: Targets(services=request.services), filtered=True)
_STACK = Scope(lambda request: Targets(stacks=(request.stack,)))

STATS = Unary("Control.Stats", StatsRequest, Stats, needs=UserRole.VIEWER, scope=_SERVICES)
STATS_HISTORY = Unary("Control.StatsHistory", StatsHistoryRequest, StatsHistory, needs=UserRole.VIEWER, scope=_STACK)
HOST_STATS = Unary("Control.HostStats", Empty, HostStatsList, needs=UserRole.VIEWER)

STATS_METHODS = methods_in(globals())
