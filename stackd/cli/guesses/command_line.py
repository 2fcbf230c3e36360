"""Splits a command line that stackd has rejected, and checks others against the tree of commands."""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import dataclass, field

import click

from stackd.cli.core.groups import find_command, options_of
from stackd.cli.core.options import RejectedOption
from stackd.cli.guesses.vocabulary import VALUE_OPTIONS

_FLAGS_BY_VERB = {"logs": ("-f", "-p"), "log": ("-f",), "tail": ("-f",), "rm": ("-f", "-s"), "rmi": ("-f",), "prune": ("-f",)}
_BEFORE_THE_VERB = {"-f": "--file", "-p": "--project-name", "-c": "--context", "-H": "--host"}
_STREAM_OPTIONS = frozenset({"-d", "--detach", "-T", "--no-tty", "--no-TTY", "-i", "--interactive"})


@dataclass(slots=True)
class CommandLine:
    """Positional words, options with their values (None for a flag), and the program that `exec` or `run` is to start."""

    words: list[str] = field(default_factory=list)
    options: list[tuple[str, str | None]] = field(default_factory=list)
    program: list[str] = field(default_factory=list)

    def take(self, *names: str) -> str:
        """Remove the options with these names that have a value, and return the last value, or ""."""
        taken = [one for one in self.options if one[0] in names and one[1] is not None]
        self.options = [one for one in self.options if one not in taken]
        return (taken[-1][1] or "") if taken else ""


def split(root: click.Group, arguments: Sequence[str]) -> CommandLine:
    line, left = CommandLine(), list(arguments)
    while left:
        word = left.pop(0)
        if word == "--" or (line.words[-2:-1] in (["exec"], ["run"]) and not word.startswith("-")):
            line.program = left if word == "--" else [word, *left]
            break
        if not word.startswith("-") or word == "-":
            line.words += [word] if line.words or word not in ("docker", "compose", "kubectl", "system", "auth") else []
        elif "=" in word:
            name, _, value = word.partition("=")
            line.options.append((name, value))
        elif not word.startswith("--") and word[2:]:
            left[:0] = word[:2], word[2:] if _takes_value(root, line, word[:2]) else f"-{word[2:]}"
        else:
            has_value = left and (_takes_value(root, line, word) or (word == "-t" and left[0].isdigit()))
            line.options.append((word if line.words else _BEFORE_THE_VERB.get(word, word), left.pop(0) if has_value else None))
    if "compose" in arguments[:2] and line.program and _STREAM_OPTIONS.isdisjoint(dict(line.options)):
        line.options.append(("-i", None))  # Compose passes the input and the terminal unless it is told not to
        if os.isatty(0):
            line.options.append(("-t", None))
    return line


def _takes_value(root: click.Group, line: CommandLine, name: str) -> bool:
    if name == "-v":
        return "run" in line.words
    if own := options_of(find_command(root, line.words)[0]).get(name):
        return not own.is_flag
    return name in VALUE_OPTIONS and not any(name in _FLAGS_BY_VERB.get(word, ()) for word in line.words)


def is_valid(root: click.Group, arguments: Sequence[str]) -> bool:
    """Return True if the arguments have the syntax of a command. No callback runs, and no file is opened."""
    command, depth = find_command(root, arguments)
    if isinstance(command, click.Group) and not command.invoke_without_command:
        return False
    ctx = click.Context(command, **command.context_settings)
    try:
        values, extra, _ = command.make_parser(ctx).parse_args(list(arguments[depth:]))
        for parameter in command.params:
            value = values.get(parameter.name or "")
            is_given = isinstance(value, str | tuple | list | bool) and bool(value)
            if isinstance(parameter.callback, RejectedOption) if is_given else parameter.required:
                return False
            if isinstance(value, str) and isinstance(parameter.type, click.Choice | click.IntRange):
                parameter.type_cast_value(ctx, value)
    except click.UsageError:
        return False
    program = values.get("command") if command.name == "exec" else None
    return not extra and not (isinstance(program, tuple) and program[0].startswith("-") and program[0] != "--")
