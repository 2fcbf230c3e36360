"""Refuses empty values, which usually come from an unset shell variable or a missing CI secret. No I/O.

Most commands take an empty value for an omitted one, so `stackd rollback "$STACK"` would roll back every stack. The rule
applies to each parameter of each command, including future ones, unless a table here exempts it.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import click

from stackd.api.transport.destination import TCP
from stackd.cli.core.groups import find_command, options_of

_NEVER_EMPTY = frozenset({"--context", "--data-dir", "--environment", "--suffix"})

_READS = frozenset(
    {"config", "diff", "doctor", "events", "explain", "history", "info", "inspect", "keys", "logs", "ls", "plan", "ps"}
    | {"services", "snapshots", "stats", "status", "users", "validate", "version", "wait", "whoami", "why"}
)
"""The names of the commands that change nothing, in any group."""

_RUN_BY_UNITS = frozenset({"daemon", "stop-tasks"})
"""The commands of systemd's units, which must keep starting with the options that they have."""

_OPTIONAL_TEXT = frozenset(
    {"command", "options", "--args", "--entrypoint", "--env", "--hostname", "--workdir", "--health-cmd", "--isolation"}
    | {"--log-driver", "--template-driver", "--profile", "--reason", "--before", "--advertise-addr", "--docker-certs"}
    | {
        "--username",
        "--token-file",
        "--ssh-key",
        "--known-hosts",
        "--hook-secret-file",
        "--ca",
        "--credentials",
        "--docker-host",
    }
)
"""The parameters that select nothing, so that an empty value only means "none", in any command."""

_OPTIONAL_IN_COMMAND = {
    "exec": {"--user"},
    "run": {"--user"},
    "service create": {"--user"},
    "service update": {"--user"},
    "source add": {"--ref", "--path"},
    "source update": {"--ref", "--path"},
    "cluster init": {"--ref", "--path"},
    "up": {"--ref", "--path"},
    "cluster update": {"--name", "--dashboard", "--default-rule", "--backup-to", "--backup-schedule", "--header-limit"}
    | {"--acme-email", "--acme-directory", "--acme-eab-kid", "--acme-dns", "--acme-dns-secret", "--acme-hook"},
}
"""The options whose empty value clears or keeps a setting, or is its default, by command."""

_DESTINATION_OPTIONS = frozenset({"--host", "--context", "--data-dir"})


def check_command_line(root: click.Group, arguments: Sequence[str], environment: Mapping[str, str]) -> None:
    """Raise click.UsageError if an empty argument or variable would widen a change, or send it elsewhere."""
    variable = _empty_address_variable(environment)
    if not variable and not any(word == "" or word.endswith("=") for word in arguments):
        return
    command, depth = find_command(root, arguments)
    if command.name in _RUN_BY_UNITS:
        return
    settings = {**root.context_settings, **command.context_settings}
    ctx = click.Context(command, info_name=" ".join(("stackd", *arguments[:depth])), resilient_parsing=True, **settings)
    typed = _typed_values(ctx, arguments[depth:])
    names = {name for parameter in typed for name in parameter.opts}
    if "--help" in names:
        return
    path = " ".join(str(find_command(root, arguments[: end + 1])[0].name) for end in range(depth))
    for parameter, values in typed.items():
        if "" in values and not _may_be_empty(path, parameter):
            raise click.BadParameter("the value is empty", ctx, parameter)
    selects_daemon = "--data-dir" in options_of(command) and command.name not in _READS
    if variable and selects_daemon and names.isdisjoint(_DESTINATION_OPTIONS):
        raise _empty_variable_error(variable)


def check_context_variable(environment: Mapping[str, str], host: str, context: str) -> None:
    """Raise click.UsageError if a connection would use other credentials because $STACKD_CONTEXT is empty. `host` and `context`
    are the command's options.
    """
    if context or environment.get("STACKD_CONTEXT") != "":
        return
    address = host or environment.get("STACKD_HOST")
    if not address or address.startswith(TCP):
        raise _empty_variable_error("STACKD_CONTEXT")


def _empty_address_variable(environment: Mapping[str, str]) -> str:
    """Return the name of an empty variable that should have selected the daemon, or "" if another one selects it."""
    names = ("STACKD_HOST", "STACKD_DATA_DIR")
    if any(environment.get(name) for name in (*names, "STACKD_CONTEXT")):
        return ""
    return next((name for name in names if name in environment), "")


def _empty_variable_error(name: str) -> click.UsageError:
    return click.UsageError(f"cannot select a cluster: ${name} is empty. Give it a value, or run `unset {name}`")


def _typed_values(ctx: click.Context, arguments: Sequence[str]) -> dict[click.Parameter, Sequence[Any]]:
    """Return the values of each parameter as they were typed, before a type such as Path converts them."""
    flags = {name for name, option in options_of(ctx.command).items() if option.is_flag}
    words = []
    for word in arguments:
        name = word.partition("=")[0]
        words.append(name if name in flags else word)  # Docker's `--tty=false` would stop click's parser
    values, _, parameters = ctx.command.make_parser(ctx).parse_args(words)
    typed: dict[click.Parameter, Sequence[Any]] = {}
    for parameter in parameters:
        value = values.get(parameter.name or "")
        typed[parameter] = value if isinstance(value, list | tuple) else [value]
    return typed


def _may_be_empty(path: str, parameter: click.Parameter) -> bool:
    names = set(parameter.opts)
    if names & _NEVER_EMPTY:
        return False
    if path.rpartition(" ")[2] in _READS:
        return True
    return bool(names & _OPTIONAL_TEXT or names & _OPTIONAL_IN_COMMAND.get(path, set()))
