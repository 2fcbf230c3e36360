"""The RPC for the last thirty days of services, routes and disks, which the leader collects from the nodes."""

from __future__ import annotations

from stackd.api.rpc.method import Message, Unary, methods_in
from stackd.api.rpc.scope import Scope, Targets, present
from stackd.api.views import View
from stackd.base.time import Instant
from stackd.engine.state.values import UserRole

MAX_POINTS = 1500


class UsageHistoryRequest(Message, frozen=True, kw_only=True):
    """Request for the history from `since` to `until`, which is now if 0. It includes what has been removed since.

    - `stack`: only this stack.
    - `names`: only the stacks and services that have these full names.
    - `points`: about how many points each series may have, up to MAX_POINTS. With 0, it has only its summary.
    - `totals`: add up all services in one series, and all routes in another. Their names are empty.
    - `marks`: also return releases and events.
    """

    since: Instant
    until: Instant = Instant(0)
    stack: str = ""
    names: tuple[str, ...] = ()
    points: int = 0
    totals: bool = False
    marks: bool = False
    masked: bool = False
    """Hides the private values in excerpts of logs, for the dashboard."""


class ServicePoint(View, frozen=True, kw_only=True):
    """The usage in the step that begins `at`. 100 percent is one CPU. A value is None if no task was measured.

    Values without `peak` are the means of all tasks together, while any ran. `cpu_peak_percent` and `memory_peak_bytes` add up
    the highest measurements of each node and service, which may not have coincided. The `task_` peaks are those of one task.
    """

    at: str
    cpu_percent: float | None = None
    cpu_peak_percent: float | None = None
    task_cpu_peak_percent: float | None = None
    memory_bytes: int | None = None
    memory_peak_bytes: int | None = None
    task_memory_peak_bytes: int | None = None
    received_bytes_per_second: int | None = None
    sent_bytes_per_second: int | None = None
    restarts: int = 0


class RoutePoint(View, frozen=True, kw_only=True):
    """The responses in the step that begins `at`. `errors` counts 5xx, and `slow` those that began after more than a second.

    `p50_ms` and `p95_ms` are the times within which that share of them began, rounded up to a bound of the proxy's histogram.
    They are None beyond the last bound, which is ten seconds.
    """

    at: str
    requests: int
    client_errors: int
    errors: int
    slow: int
    p50_ms: int | None
    p95_ms: int | None


class DiskPoint(View, frozen=True, kw_only=True):
    """A disk at its fullest in the step that begins `at`."""

    at: str
    used_bytes: int
    free_bytes: int
    percent: float


class ServiceSeries(View, frozen=True, kw_only=True):
    """A service's history. As in all series, `summary` covers the whole period, and a step without data has no point."""

    stack: str
    service: str
    summary: ServicePoint
    points: tuple[ServicePoint, ...] = ()


class RouteSeries(View, frozen=True, kw_only=True):
    """The history of a route while it led to `service`."""

    stack: str
    service: str
    route: str
    summary: RoutePoint
    points: tuple[RoutePoint, ...] = ()


class DiskSeries(View, frozen=True, kw_only=True):
    """The history of the file system that holds `path`."""

    node: str
    path: str
    summary: DiskPoint
    points: tuple[DiskPoint, ...] = ()


class ReleaseMark(View, frozen=True, kw_only=True):
    """A stack's release, which began `at`. `label` names its commit, and `restores` the release that a rollback returned to."""

    at: str
    stack: str
    number: int
    label: str
    subject: str
    author: str
    state: str
    restores: int = 0


class EventMark(View, frozen=True, kw_only=True):
    """The `count` events of one kind and subject in one step. `at` and `message` are those of the last."""

    at: str
    stack: str
    kind: str
    subject: str
    message: str
    count: int = 1
    is_failure: bool = False


class MissingNode(View, frozen=True, kw_only=True):
    """A node whose history is missing from an answer, wholly or in part. `reason` is a phrase such as `it is not connected`."""

    node: str
    reason: str


class UsageHistory(Message, frozen=True, kw_only=True):
    """The history of a period, oldest first. `since` and `until` are widened to the intervals that the nodes have kept.

    `disks` is empty if the request names a stack or service, and for a user who is limited to some stacks. Such a user gets no
    events of nodes either. `marks_left_out` is set if there were too many: failures, and then the newest, are kept.
    """

    since: str
    until: str
    step_seconds: int
    services: tuple[ServiceSeries, ...] = ()
    routes: tuple[RouteSeries, ...] = ()
    disks: tuple[DiskSeries, ...] = ()
    releases: tuple[ReleaseMark, ...] = ()
    events: tuple[EventMark, ...] = ()
    marks_left_out: bool = False
    missing: tuple[MissingNode, ...] = ()


_STACK = Scope(lambda request: Targets(stacks=present(request.stack)))
"""The handler keeps to the caller's stacks, because the state no longer knows the stack of a removed service."""

USAGE_HISTORY = Unary("Control.UsageHistory", UsageHistoryRequest, UsageHistory, needs=UserRole.VIEWER, scope=_STACK)

USAGE_HISTORY_METHODS = methods_in(globals())
