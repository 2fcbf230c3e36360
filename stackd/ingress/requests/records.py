"""The records that an entry node stores about requests, and the filter with which a manager asks for them. No I/O."""

from __future__ import annotations

import enum

from stackd.base.ids import TaskId
from stackd.base.records import Record
from stackd.base.time import DAY, MILLISECOND, Instant
from stackd.engine.state.values.user_limits import matches_stack

KEPT_FOR = 7 * DAY

SLOW_MS = 1_000
"""A request is slow if its answer hasn't begun after this time."""

PER_MINUTE = 300
"""The most failed or slow requests that a node keeps in a minute for one service and status."""


class KeptRequest(Record, tag="r"):
    """A request, as `api.control.requests.RequestView` describes it. 0 stands for no `status` and no `release`."""

    at: Instant
    stack: str
    service: str
    route: str
    task: str
    task_id: TaskId
    release: int
    method: str
    host: str
    path: str
    client: str
    status: int
    wait_ms: int
    total_ms: int
    sent_bytes: int
    reason: str


class GapCause(enum.StrEnum):
    """The reason why requests are missing."""

    TOO_MANY = "too-many"
    NO_ROOM = "no-room"
    UNWRITTEN = "unwritten"
    UNREAD = "unread"


class Gap(Record, tag="g"):
    """Requests that a node lacks. None stands for any `stack` or `service`, and 0 for an unknown `since` or `count`."""

    cause: GapCause
    stack: str | None
    service: str | None
    since: Instant
    until: Instant
    count: int


class Gaps:
    """Joins the gaps that have the same cause and owner, so that their number doesn't grow with time."""

    def __init__(self) -> None:
        self._gaps: dict[tuple[GapCause, str | None, str | None], Gap] = {}

    def add(self, gap: Gap) -> None:
        key = gap.cause, gap.stack, gap.service
        if (known := self._gaps.get(key)) is not None:
            gap = Gap(
                cause=gap.cause,
                stack=gap.stack,
                service=gap.service,
                since=min(known.since, gap.since),
                until=max(known.until, gap.until),
                count=known.count + gap.count,
            )
        self._gaps[key] = gap

    def all(self) -> tuple[Gap, ...]:
        return tuple(self._gaps.values())


class Selector(Record):
    """The requests of a stack, of one service, or of the tasks whose IDs begin with `task`. None matches anything."""

    stack: str | None = None
    service: str | None = None
    task: str | None = None


class RequestFilter(Record):
    """The requests that a caller wants and may see. It is applied on the nodes, so that `limit` counts only those.

    `selectors` are alternatives, and none means all. `allowed_stacks` has the patterns of a limited user.
    """

    limit: int
    selectors: tuple[Selector, ...] = ()
    allowed_stacks: tuple[str, ...] | None = None
    with_unrouted: bool = False
    since: Instant = Instant(0)
    until: Instant = Instant(0)
    statuses: tuple[tuple[int, int], ...] = ()
    slower_ns: int = 0

    @property
    def wants_ordinary(self) -> bool:
        """Return True if a request that neither failed nor was slow can match."""
        only_failed = bool(self.statuses) and all(lowest >= 500 for lowest, _ in self.statuses)
        return not only_failed and self.slower_ns < SLOW_MS * MILLISECOND

    def covers_stack(self, stack: str) -> bool:
        if self.allowed_stacks is not None and not matches_stack(self.allowed_stacks, stack):
            return False
        return not self.selectors or any(selector.stack in (None, stack) for selector in self.selectors)

    def matches(self, request: KeptRequest) -> bool:
        """Return True if a request matches. Its stack must have passed `covers_stack`."""
        if not self._overlaps(request.at, request.at) or request.wait_ms * MILLISECOND < self.slower_ns:
            return False
        if self.statuses and not any(lowest <= request.status <= highest for lowest, highest in self.statuses):
            return False
        return self._selects(request.stack, request.service, request.task_id)

    def may_lack(self, gap: Gap) -> bool:
        """Return True if a request in the gap may have matched."""
        if not self._overlaps(gap.since, gap.until):
            return False
        return gap.stack is None or (self.covers_stack(gap.stack) and self._selects(gap.stack, gap.service, None))

    def _overlaps(self, since: Instant, until: Instant) -> bool:
        return until >= self.since and (not self.until or since <= self.until)

    def _selects(self, stack: str, service: str | None, task: str | None) -> bool:
        if service == "" and not self.with_unrouted:
            return False
        return not self.selectors or any(
            selector.stack in (None, stack)
            and (service is None or selector.service in (None, service))
            and (task is None or task.startswith(selector.task or ""))
            for selector in self.selectors
        )


class NodeRequests(Record):
    """The newest requests of one node that pass a filter, oldest first. With `has_more`, earlier ones pass too."""

    requests: tuple[KeptRequest, ...] = ()
    has_more: bool = False
    gaps: tuple[Gap, ...] = ()
