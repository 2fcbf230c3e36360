"""The Control service methods that find the logs of a stack's builds, and read one page by page (design/builds)."""

from __future__ import annotations

from stackd.api.control.revisions import CommitBuildView
from stackd.api.rpc.method import Message, Unary, methods_in
from stackd.api.rpc.scope import Scope, Targets
from stackd.api.views import View
from stackd.engine.state.values import UserRole


class BuildLogsRequest(Message, frozen=True, kw_only=True):
    """Request for the logs of the builds that a `commit` (or a prefix) has started, or else of those that are needed now.

    `services` narrows them, by full names.
    """

    stack: str
    commit: str = ""
    services: tuple[str, ...] = ()


class BuildLogView(View, frozen=True, kw_only=True):
    """The log of one attempt at the `build` of `services`. `state` is building | built | failed | interrupted."""

    id: str
    build: str
    services: str
    commit: str
    node: str
    started_at: str | None
    state: str


class BuildLogList(Message, frozen=True, kw_only=True):
    """Logs, oldest first, and the `failures` of their builds that still stand. With `is_building`, more logs may appear."""

    items: tuple[BuildLogView, ...] = ()
    failures: tuple[CommitBuildView, ...] = ()
    is_building: bool = False
    warnings: tuple[str, ...] = ()


class BuildLogPageRequest(Message, frozen=True, kw_only=True):
    """Request for a page of the log with this `id`. `first_line` is the previous page's `next_line`."""

    stack: str
    id: str
    first_line: int = 0


class BuildLogLineView(View, frozen=True, kw_only=True):
    at: str | None
    line: str


class BuildLogPage(Message, frozen=True, kw_only=True):
    """The `lines` after a gap of `omitted` ones. Ask again until it `is_complete`, with a pause after an empty page."""

    lines: tuple[BuildLogLineView, ...] = ()
    omitted: int = 0
    next_line: int = 0
    is_complete: bool = False


_OWN_STACK = Scope(lambda request: Targets(stacks=(request.stack,)))

BUILD_LOGS = Unary("Control.BuildLogs", BuildLogsRequest, BuildLogList, needs=UserRole.VIEWER, scope=_OWN_STACK)
READ_BUILD_LOG = Unary("Control.ReadBuildLog", BuildLogPageRequest, BuildLogPage, needs=UserRole.VIEWER, scope=_OWN_STACK)

BUILD_LOG_METHODS = methods_in(globals())
