"""The queries with which the leader reads the logs that a builder keeps (design/builds)."""

from __future__ import annotations

import enum

from stackd.api.agent.query import QueryRequest, QueryResponse
from stackd.base.records import Record
from stackd.base.time import Instant


class BuildLabel(Record):
    """Says whose log it is. `build` is the build's key, and `commit` the one that needed it when it began."""

    stack: str
    services: tuple[str, ...]
    build: str
    commit: str


class AttemptState(enum.StrEnum):
    BUILDING = "building"
    BUILT = "built"
    FAILED = "failed"
    INTERRUPTED = "interrupted"


class BuildAttempt(Record):
    """The heading of one log. `started_at` identifies it on its node."""

    label: BuildLabel
    started_at: Instant
    state: AttemptState = AttemptState.INTERRUPTED


class BuildLine(Record):
    at: Instant
    text: str


class BuildAttemptsRequest(QueryRequest, tag="build-attempts-request"):
    stack: str


class BuildAttempts(QueryResponse, tag="build-attempts"):
    items: tuple[BuildAttempt, ...] = ()
    error: str = ""


class BuildLinesRequest(QueryRequest, tag="build-lines-request"):
    stack: str
    started_at: Instant
    first_line: int = 0


class BuildLines(QueryResponse, tag="build-lines"):
    """A page of a log, after a gap of `omitted` lines. With `is_complete`, no further line will come."""

    lines: tuple[BuildLine, ...] = ()
    omitted: int = 0
    is_complete: bool = False
    error: str = ""
