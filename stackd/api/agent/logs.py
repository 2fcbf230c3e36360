"""Messages by which a manager streams a task's log, or searches all logs on a node, including those of removed tasks.

A search uses the flow control of log streams: a `LogRequest` asks for more results or cancels the search, and a `LogChunk` ends
it.
"""

from __future__ import annotations

from stackd.base.ids import TaskId
from stackd.base.records import Record
from stackd.base.time import Instant

LOG_WINDOW = 512
"""Flow-control window of a log stream, in lines. A `LogRequest` grants this many lines, and one with `more` grants an open
stream that many more. A stalled reader therefore pauses only its own stream.
"""


class LogRequest(Record, tag="log-request"):
    """Request to stream a task's log to the manager. `request` identifies the stream, and a `tail` of -1 means all lines. The
    agent sends `LogBlock`s. See `LogFilter` for `until_ns`, `grep` and `only_stderr`.
    """

    request: int
    task_id: TaskId
    follow: bool = False
    tail: int = -1
    since_ns: int = 0
    cancel: bool = False
    more: int = 0
    blocks: bool = False  # unused, but positional
    until_ns: int = 0
    grep: str = ""
    only_stderr: bool = False


class LogLine(Record):
    """One line of output without its newline; `at` is when it was written, `stream` is stdout or stderr."""

    at: Instant
    stream: str
    line: bytes


class LogBlock(Record, tag="log-block"):
    """A batch of a task's log lines, either read from the existing log or written at the same time."""

    request: int
    lines: tuple[LogLine, ...]


class LogChunk(Record, tag="log-chunk"):
    """The end of a log stream. `error` is set if it failed. The fields from `at_ns` to `end` are unused, but positional."""

    request: int
    at_ns: int = 0
    stream: str = "stdout"
    line: bytes = b""
    end: bool = False
    error: str = ""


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
    """Selects the tasks whose logs to search: all tasks of a stack, those of one service, or a single task."""

    stack: str
    service: str = ""
    task: str = ""

    def selects(self, task: LogTask) -> bool:
        return task.stack == self.stack and self.service in ("", task.service) and self.task in ("", task.id)


class LogFilter(Record):
    """Selects lines from each task's log. A line must be between `since_ns` and `until_ns` (0: no limit) and match the regular
    expression `grep`. Only the last `tail` such lines are returned (-1: all). Nodes of the previous release ignore
    `only_stderr`.
    """

    tail: int = -1
    since_ns: int = 0
    until_ns: int = 0
    grep: str = ""
    only_stderr: bool = False


class LogSearch(Record, tag="log-search"):
    """Request for the log lines of all selected tasks except `skip`, in time order. `removed` includes the logs that the node
    has kept of removed tasks.
    """

    request: int
    selector: LogSelector
    lines: LogFilter
    removed: bool = True
    skip: tuple[TaskId, ...] = ()


class LogLookup(Record, tag="log-lookup"):
    """Request to find the removed tasks whose logs a node has kept, by a `name` that may be a service, a stack or a task ID
    prefix. The reply lists one task for each matching service, and every task with a matching ID, but no log lines.
    """

    request: int
    name: str


class LogResults(Record, tag="log-results"):
    """A batch of lines found by a log search. Each line is its time, the index of its task in `tasks`, its stream (stdout or
    stderr) and its text. An empty batch shows that the search is still running.
    """

    request: int
    tasks: tuple[LogTask, ...] = ()
    lines: tuple[tuple[int, int, str, bytes], ...] = ()
