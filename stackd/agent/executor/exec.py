"""A command that somebody has run in a task, or an answer of it, whichever executor the task has."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from dataclasses import dataclass
from typing import Protocol

from stackd.base.errors import StackdError

STDOUT, STDERR = "stdout", "stderr"


@dataclass(frozen=True, slots=True, kw_only=True)
class Command:
    """What to run. `user` and `working_dir` "" are the task's own; `env` is added to its environment. With a `terminal`
    there is one stream for all output; `rows` and `columns` 0 leave its size. A `detached` one has no output, and goes on after
    `close`."""

    argv: tuple[str, ...]
    env: tuple[str, ...] = ()
    user: str = ""
    working_dir: str = ""
    terminal: bool = False
    rows: int = 0
    columns: int = 0
    detached: bool = False


class CommandFailed(StackdError):
    """The command could not be started: with the exit code that shells have for that."""

    def __init__(self, text: str, exit_code: int) -> None:
        super().__init__("agent.command.failed", text)
        self.exit_code = exit_code


class Running(Protocol):
    """One that runs; or an answer, whose output begins with its head (`api.agent.task_request`)."""

    def output(self) -> AsyncGenerator[tuple[str, bytes], None]:
        """What it writes, with the stream that it writes to, until nobody can write any more."""
        ...

    async def write(self, data: bytes) -> None:
        """Give it input, b"" for its end. Returns when it has been taken, or nobody will take it."""
        ...

    async def resize(self, rows: int, columns: int) -> None:
        """Its terminal has another size."""
        ...

    async def ended(self) -> int:
        """Its exit code, once it has ended."""
        ...

    async def close(self) -> None:
        """Nobody wants it any more: one that still runs is ended."""
        ...
