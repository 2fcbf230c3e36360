"""Messages by which a manager runs a command in a task, and exchanges its input and output."""

from __future__ import annotations

from stackd.base.ids import TaskId
from stackd.base.records import Record

COMMAND_WINDOW = 256 * 1024
"""Flow-control window of an exec session, in bytes, for input and for output."""


class CommandRequest(Record, tag="command"):
    """A manager's request for an agent to run a command in a task, like `docker exec`.

    An empty `user` or `working_dir` means the task's own. `rows` and `columns` give the size of the `terminal`, if there is
    one. A `detached` command keeps running after the client disconnects. `request` may replace the command with a Docker
    container API request, such as a file copy; the output is then the response to it.
    """

    task_id: TaskId
    argv: tuple[str, ...]
    number: int = 0
    env: tuple[str, ...] = ()
    user: str = ""
    working_dir: str = ""
    terminal: bool = False
    rows: int = 0
    columns: int = 0
    detached: bool = False
    request: str = ""
    attach: bool = False
    """Instead of running a command, connect to the standard streams of a prepared task whose spec is `attached`."""
    port: int = 0
    """Instead of running a command, connect to this TCP port of the task."""
    rescues: tuple[str, ...] = ()
    """If `task_id` names a kept layer: its folders that count as rescued once they are copied."""
    allowed: tuple[str, ...] | None = None
    """The allowlist of a limited user, within which the task's host paths must resolve for a command to run."""

    def __repr__(self) -> str:
        return f"CommandRequest(task_id={self.task_id!r}, argv={self.argv[:1]!r})"


class CommandInput(Record, tag="command-input"):
    """A message to a command running in a task: stdin data or its `end`, a terminal resize, flow-control credit for `more`
    bytes of output, or `cancel`.
    """

    number: int = 0
    data: bytes = b""
    end: bool = False
    rows: int = 0
    columns: int = 0
    more: int = 0
    cancel: bool = False

    def __repr__(self) -> str:
        return f"CommandInput(number={self.number}, data=<{len(self.data)} bytes>)"


class CommandOutput(Record, tag="command-output"):
    """Output of a command, or the number of input bytes that it has consumed (`taken`). The last message has `is_over` set,
    with the exit code (None if there is none) and the error if the command failed to start.
    """

    number: int
    stream: str = ""
    data: bytes = b""
    taken: int = 0
    is_over: bool = False
    exit_code: int | None = None
    error: str = ""
