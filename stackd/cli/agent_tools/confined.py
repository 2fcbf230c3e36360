"""The process of one tool call: the command line, without files outside the working directory or the shell's variables."""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from contextlib import AbstractContextManager
from pathlib import Path

import click

from stackd.api.transport.destination import Destination
from stackd.base.errors import Refused
from stackd.cli.core.errors import exit_code, format_error
from stackd.cli.core.exit import run_and_exit
from stackd.cli.core.invocation import Daemon, Invocation
from stackd.cli.main import run
from stackd.util.read_boundary import OutsideBoundary, check_readable, confine_reads


class _ToolInvocation(Invocation):
    """Only the connection has the process's variables. An error could quote any that a stack file uses, such as a token."""

    def __init__(self) -> None:
        super().__init__(environment={"HOME": str(Path.home())})
        self._connection = Invocation()

    def daemon(self) -> AbstractContextManager[Daemon]:  # type: ignore[override]
        return self._connection.daemon()

    @property
    def destination(self) -> Destination:
        return self._connection.destination

    def describe_cluster(self) -> str:
        return self._connection.describe_cluster()


def run_confined(arguments: Sequence[str]) -> int:
    """Run one command line, and return its exit code."""
    confine_reads(Path.cwd())
    try:
        for argument in arguments:  # before a message can tell whether the file exists
            if argument.startswith("--file="):
                check_readable(argument.removeprefix("--file="))
        return run(arguments, _ToolInvocation())
    except OutsideBoundary as outside:
        message = f"cannot read {outside.path}: it leads out of {os.getcwd()}, where `stackd mcp` was started"
        error = Refused("cli.mcp.outside", message, hint="start `stackd mcp` in a folder that has all of the stack's files")
        click.echo(format_error(error, as_json=True), err=True)
        return exit_code(error)


if __name__ == "__main__":
    run_and_exit(lambda: run_confined(sys.argv[1:]))
