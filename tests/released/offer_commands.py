"""Facts about the CLI, read from click's command tree: commands, arguments, and options with their spellings, types and
defaults.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import click

from stackd.cli.core.errors import (
    EXIT_CHANGES,
    EXIT_INTERRUPTED,
    EXIT_USAGE,
    RolledBack,
    RolloutFailed,
    RolloutTimedOut,
    exit_code,
)
from stackd.cli.main import cli
from tests.released.facts import REQUIRES, Fact

_TEXT_TYPES = ("path", "file", "directory", "filename")
"""click parameter types that are recorded as text, because they differ from it only in validation."""


def command_facts() -> Iterator[Fact]:
    """Yield the facts of `stackd` and all its subcommands."""
    yield from _command(cli, click.Context(cli, info_name="stackd"))


def exit_code_facts() -> Iterator[Fact]:
    """Yield the exit code of each kind of error."""
    from stackd.base.errors import NotFound, Refused, StackdError, Unavailable

    errors = (StackdError, NotFound, Unavailable, Refused, RolloutTimedOut, RolloutFailed, RolledBack)
    for error in errors:
        yield f"exit code of {error.__name__}", str(exit_code(error("a.code", "")))
    yield "exit code of a usage error", str(exit_code(click.UsageError("")))
    yield "exit code of an interruption", str(exit_code(KeyboardInterrupt()))
    yield "exit code constants", f"changes {EXIT_CHANGES}, usage {EXIT_USAGE}, interrupted {EXIT_INTERRUPTED}"


def _command(command: click.Command, context: click.Context) -> Iterator[Fact]:
    path = context.command_path
    yield path, "a group of commands" if isinstance(command, click.Group) else "a command"
    yield f"{path}{REQUIRES}", " ".join(param.human_readable_name for param in command.params if param.required)
    arguments = [param for param in command.params if isinstance(param, click.Argument)]
    for position, argument in enumerate(arguments, 1):
        yield f"argument {position} of {path}", _kind(argument) + (", any number" if argument.nargs < 0 else "")
        yield from _details(f"argument {position} of {path}", argument)
    for option in command.params:
        if isinstance(option, click.Option):
            for form in (*option.opts, *option.secondary_opts):
                yield f"{path} {form}", _kind(option) + (", repeatable" if option.multiple else "")
                yield from _details(f"{path} {form}", option)
    if isinstance(command, click.Group):
        for name in command.list_commands(context):
            inner = command.get_command(context, name)
            assert inner is not None
            yield from _command(inner, click.Context(inner, info_name=name, parent=context))


def _kind(param: click.Parameter) -> str:
    if isinstance(param, click.Option) and (param.is_flag or param.count):
        return "a flag"
    name = param.type.name.split()[0]
    return "text" if name in _TEXT_TYPES else name


def _details(subject: str, param: click.Parameter) -> Iterator[Fact]:
    if isinstance(param.type, click.Choice):
        for choice in param.type.choices:
            yield f"{subject} {choice}", "a choice"
    default: Any = param.to_info_dict().get("default")
    if default not in (None, False, ()):
        yield f"{subject}, by default", str(default)
