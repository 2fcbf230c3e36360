"""Messages by which a manager searches the logs on one node, including those of removed tasks.

A search is a log stream: `LogRequest` grants it more results or cancels it, and a `LogChunk` ends it. Only agents with the
feature `LEVEL_6_SPECS` know these messages.
"""

from __future__ import annotations

from stackd.base.ids import TaskId
from stackd.base.records import Record

SEARCH_WINDOW = 2
"""Flow-control window of a search, in `LogResults` messages."""

WARNING = "warning"
"""The `stream` of a result that says why a task's log couldn't be read."""


class LogTask(Record):
    """The task that a log belongs to. `slot` is 0 for a global service."""

    id: TaskId
    stack: str
    service: str
    slot: int


class LogSelector(Record):
    """The tasks whose logs are wanted: those of a stack, or only of one of its services, or only one task."""

    stack: str
    service: str = ""
    task: str = ""

    def selects(self, task: LogTask) -> bool:
        return task.stack == self.stack and self.service in ("", task.service) and self.task in ("", task.id)


class LogFilter(Record):
    """The lines that are wanted from each task's log: the last `tail` (-1: all) of those from `since_ns` to `until_ns` (0: no
    limit) that match the regular expression `grep`.
    """

    tail: int = -1
    since_ns: int = 0
    until_ns: int = 0
    grep: str = ""


class LogSearch(Record, tag="log-search"):
    """Request for the lines of all selected tasks except `skip`, in time order. `removed` adds the tasks that are gone."""

    request: int
    selector: LogSelector
    lines: LogFilter
    removed: bool = True
    skip: tuple[TaskId, ...] = ()


class LogLookup(Record, tag="log-lookup"):
    """Request for the removed tasks that `name` may mean: one of each service that has this name or is in a stack with this
    name, and those whose ID starts with it. The results have `tasks` only.
    """

    request: int
    name: str


class LogResults(Record, tag="log-results"):
    """A batch of a search's lines, each as its time, its index in `tasks`, its stream and its text. An empty batch shows that
    the search is still running.
    """

    request: int
    tasks: tuple[LogTask, ...] = ()
    lines: tuple[tuple[int, int, str, bytes], ...] = ()
