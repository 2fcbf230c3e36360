"""Control service methods that stream and search the logs of tasks."""

from __future__ import annotations

from typing import Any, cast

from stackd.api.rpc.method import Message, Streaming, methods_in
from stackd.api.rpc.scope import CHECKED_BY_HANDLER
from stackd.api.views import LogLineView
from stackd.engine.state.values import UserRole

LogLines = tuple[LogLineView, ...]
"""A batch of log lines."""


class LogsRequest(Message, frozen=True, kw_only=True):
    """Request for the logs of a service, stack or task, merged across nodes. `tail` is per task, and -1 means all lines. With
    `by_id`, lines identify tasks and nodes by ID.

    Tasks that were removed are included, unless `skip_removed` or `by_id` is set. `grep` is a regular expression in RE2 syntax.
    """

    name: str
    follow: bool = False
    tail: int = -1
    since_ns: int = 0
    by_id: bool = False
    until_ns: int = 0
    grep: str = ""
    skip_removed: bool = False
    only_stderr: bool = False
    """Spares the transfer of stdout. The previous release sends it anyway."""


LOGS: Streaming[LogsRequest, LogLines] = Streaming(
    "Control.Logs", LogsRequest, cast(Any, LogLines), needs=UserRole.VIEWER, scope=CHECKED_BY_HANDLER
)

LOG_METHODS = methods_in(globals())
