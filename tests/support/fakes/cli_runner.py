"""Runs CLI commands in-process against an in-memory fake daemon."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime

from stackd.base.time import SECOND, Instant
from stackd.cli.core.invocation import Invocation
from stackd.cli.main import run
from tests.support.fakes.control_service import MemoryDaemon

NOW = Instant(round(datetime.fromisoformat("2026-05-01T12:00:00+00:00").timestamp()) * SECOND)


@dataclass(frozen=True)
class CommandResult:
    """The exit code, stdout and stderr of a CLI command."""

    code: int
    out: str
    err: str


class CliRunner:
    """A callable CLI runner: `stackd("service", "ls")`. `control` is the fake daemon; `read` returns the newly captured
    output.
    """

    def __init__(self, read: Callable[[], tuple[str, str]]) -> None:
        self.control = MemoryDaemon()
        self.interactive = False
        self.environment: dict[str, str] = {"STACKD_HOST": "unix:///run/stackd.sock"}
        self._read = read

    def __call__(self, *arguments: str) -> CommandResult:
        invocation = Invocation(
            connect=self.control.connect,
            now=lambda: NOW,
            environment=self.environment,
            interactive=self.interactive,
            attended=self.interactive,
        )
        code = run(arguments, invocation)
        out, err = self._read()
        return CommandResult(code, out, err)
