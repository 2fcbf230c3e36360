"""Views of events and log lines."""

from __future__ import annotations

from stackd.api.views.base import View


class EventView(View, frozen=True, kw_only=True):
    """A cluster event. `revision` is the commit that caused it, if any. `file` and `line` locate that commit's change to the
    subject. An event that has repeated since `first_at` replaces the earlier ones, and has their `count`.
    """

    seq: int
    at: str | None
    kind: str
    subject: str
    stack: str
    message: str
    principal: str
    revision: str = ""
    file: str = ""
    line: int = 0
    count: int = 1
    first_at: str | None = None


class LogLineView(View, frozen=True, kw_only=True):
    at: str | None
    task: str
    node: str
    stream: str
    line: str
    warning: str = ""
    task_id: str = ""
    """Tells apart the tasks that have had the same name, such as the runs of a job."""
