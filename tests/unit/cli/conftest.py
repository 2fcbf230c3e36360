"""Provides the `stackd` fixture, which runs CLI commands in-process."""

from __future__ import annotations

import click
import pytest

from stackd.cli.main import cli
from tests.support.fakes.cli_runner import CliRunner


@pytest.fixture(autouse=True)
def fresh_help_options() -> None:
    """Start each test without cached help options, as a new process does.

    Click keeps the option from the first context that uses a command. If an earlier test has inspected the command outside the
    root's context, that option lacks `-h`.
    """
    _clear_help_options(cli)


def _clear_help_options(command: click.Command) -> None:
    command._help_option = None
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            _clear_help_options(command.get_command(context, name))


@pytest.fixture
def stackd(capsys: pytest.CaptureFixture[str]) -> CliRunner:
    def read() -> tuple[str, str]:
        captured = capsys.readouterr()
        return captured.out, captured.err

    return CliRunner(read)
