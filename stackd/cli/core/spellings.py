"""Accepts `help`, `--version`, and global options before the command, by rewriting the arguments. No I/O."""

from __future__ import annotations

from collections.abc import Sequence

import click

from stackd.cli.core.groups import options_of

_GLOBAL_OPTIONS = {"--host": 1, "--context": 1, "--data-dir": 1, "-o": 1, "--output": 1, "--json": 0, "-q": 0, "--quiet": 0}
"""The number of values of each option that may precede the command."""


def canonical(root: click.Group, arguments: Sequence[str]) -> list[str]:
    """Return the arguments with the command first. Whatever follows the command is left as it is."""
    command: click.Command = root
    path: list[str] = []
    moved: list[str] = []
    left = list(arguments)
    while left and isinstance(command, click.Group):
        name, has_value, _ = left[0].partition("=")
        if name in _GLOBAL_OPTIONS and name not in options_of(command):
            length = 1 if has_value else 1 + _GLOBAL_OPTIONS[name]
            moved, left = moved + left[:length], left[length:]
        elif left[0] == "-H" and not path:
            left[0] = "--host"
        elif left[0] == "help":
            moved, left = ["--help"], left[1:]
        elif left[0] in ("--version", "-v", "-V") and not path:
            left[0] = "version"
        elif (subcommand := command.get_command(click.Context(command), left[0])) is not None:
            command = subcommand
            path.append(left.pop(0))
        elif not left[0].startswith("-"):
            return [*path, left[0], *moved, *left[1:]]  # so that the error names the unknown command
        else:
            break
    return [*path, *moved, *left]
