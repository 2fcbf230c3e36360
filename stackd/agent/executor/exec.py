"""Executor-independent types for running a command in a task, and for streaming a response from a task."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from dataclasses import dataclass
from typing import Protocol

from stackd.base.errors import StackdError

STDOUT, STDERR = "stdout", "stderr"


@dataclass(frozen=True, slots=True, kw_only=True)
class ExecCommand:
    """A command to run in a task.

    An empty `user` or `working_dir` defaults to the task's, and `env` is added to the task's environment. With `terminal`,
    stdout and stderr are merged, and a `rows` or `columns` of 0 keeps the default size. A `detached` command has no output and
    keeps running after `close`.
    """

    argv: tuple[str, ...]
    env: tuple[str, ...] = ()
    user: str = ""
    working_dir: str = ""
    terminal: bool = False
    rows: int = 0
    columns: int = 0
    detached: bool = False
    allowed: tuple[str, ...] | None = None
    """The allowlist of a limited user, within which the task's host paths must resolve."""


class CommandFailed(StackdError):
    """The command could not be started. `exit_code` is the code that a shell would return."""

    def __init__(self, text: str, exit_code: int) -> None:
        super().__init__("agent.command.failed", text)
        self.exit_code = exit_code


class ExecSession(Protocol):
    """A command running in a task, or a streamed API response that starts with its status and headers
    (`api.agent.task_request`).
    """

    def output(self) -> AsyncGenerator[tuple[str, bytes]]:
        """Yield (stream name, data) pairs until all output streams are closed."""
        ...

    async def write(self, data: bytes) -> None:
        """Write to the command's stdin; b"" closes it. Return when the data has been consumed, or can no longer be."""
        ...

    async def resize(self, rows: int, columns: int) -> None:
        """Resize the command's terminal."""
        ...

    async def ended(self) -> int:
        """Wait for the command to exit, and return its exit code."""
        ...

    async def close(self) -> None:
        """Close the exec session, and end its process if it still runs."""
        ...
