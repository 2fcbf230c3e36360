"""Options and parameter types shared by several commands."""

from __future__ import annotations

import functools
import math
import re
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import click

from stackd.api.transport.paths import socket_path
from stackd.base.errors import StackdError
from stackd.base.time import DAY, HOUR, MILLISECOND, MINUTE, SECOND, Duration
from stackd.cli.core.invocation import Invocation
from stackd.cli.stack_selection import SelectionError, StackSelection

_UNITS = {"ms": MILLISECOND, "s": SECOND, "m": MINUTE, "h": HOUR, "d": DAY}
_DURATION = re.compile(r"(?:\d+(?:\.\d+)?(?:ms|s|m|h|d))+")
_PART = re.compile(r"(\d+(?:\.\d+)?)(ms|s|m|h|d)")

_FORMAT_FLAGS = {"json": ("--json",), "name": ("-q", "--quiet")}

DEFAULT_WAIT = "10m"
"""Default `--timeout` for rollouts: longer than almost any rollout, but shorter than a typical CI job timeout."""


class DurationType(click.ParamType[Duration]):
    """A duration such as `30s`, `1m30s`, `500ms` or `3d`; a bare 0 is allowed."""

    name = "duration"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Duration:
        text = str(value)
        if text == "0":
            return Duration(0)
        if not _DURATION.fullmatch(text):
            self.fail(f"{text!r} is not a duration such as 30s, 1m30s or 500ms", param, ctx)
        nanoseconds = sum(float(number) * _UNITS[unit] for number, unit in _PART.findall(text))
        if math.isinf(nanoseconds):
            self.fail("the duration is too long", param, ctx)
        return Duration(round(nanoseconds))


DURATION = DurationType()


class SizeType(click.ParamType[int]):
    """A number of bytes, written as in stack files: `500m` or `1.5g`."""

    name = "size"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        from stackd.spec.syntax.shorthand import byte_size  # on demand: most commands start without the stack file parser

        try:
            return byte_size(str(value))
        except StackdError as error:
            self.fail(f"{error.message}; {error.hint}" if error.hint else error.message, param, ctx)


SIZE = SizeType()


def example(*commands: str) -> str:
    """Format example command lines as the epilog of a command's help."""
    heading = "Example:" if len(commands) == 1 else "Examples:"
    return "\n".join(("\b", heading, *(f"  {command}" for command in commands)))


def normalize_host_paths(_ctx: click.Context, _parameter: click.Parameter, values: tuple[str, ...]) -> tuple[str, ...]:
    """Validate and normalize the values of `--allow`, which lists the host paths that stacks from a git repository may use,
    such as for bind mounts. This is a click callback.
    """
    from stackd.engine.state.host_policy import normalize_entry  # lazy import: the spec types would slow down `stackd version`

    try:
        return tuple(map(normalize_entry, values))
    except ValueError as error:
        raise click.BadParameter(str(error)) from None


def _remember_output(ctx: click.Context, param: click.Parameter, value: str) -> None:
    ctx.ensure_object(Invocation).output = value


def _remember_format_flag(name: str, ctx: click.Context, param: click.Parameter, is_set: bool) -> None:
    if is_set:
        _remember_output(ctx, param, name)


def _remember_data_dir(ctx: click.Context, param: click.Parameter, value: str | None) -> None:
    if value:
        _remember_host(ctx, param, f"unix://{socket_path(Path(value).absolute())}")


_DATA_DIR_AS_HOST = click.option("--data-dir", hidden=True, is_eager=True, expose_value=False, callback=_remember_data_dir)


def _remember_host(ctx: click.Context, param: click.Parameter, value: str | None) -> None:
    if value:
        ctx.ensure_object(Invocation).host = value


def _remember_context(ctx: click.Context, param: click.Parameter, value: str | None) -> None:
    if value:
        ctx.ensure_object(Invocation).context = value


def output_option[Decorated: Callable[..., Any]](*formats: str) -> Callable[[Decorated], Decorated]:
    """Return a decorator that adds an `-o` output format option to a command; the first of `formats` is the default. The option
    is parsed before all others, so that errors in those are printed in the chosen format too.
    """
    output = click.option(
        "-o",
        "--output",
        type=click.Choice(formats),
        default=formats[0],
        show_default=True,
        is_eager=True,
        expose_value=False,
        callback=_remember_output,
        help="Output format.",
    )

    def decorate(command: Decorated) -> Decorated:
        for name in sorted(_FORMAT_FLAGS.keys() & formats):
            remember = functools.partial(_remember_format_flag, name)
            command = click.option(*_FORMAT_FLAGS[name], is_flag=True, hidden=True, expose_value=False, callback=remember)(
                command
            )
        return output(command)

    return decorate


def host_option[Decorated: Callable[..., Any]](command: Decorated) -> Decorated:
    """Add the options that select a daemon: `--host`, `--context` and `--data-dir`."""
    return address_options(_DATA_DIR_AS_HOST(command))


def address_options[Decorated: Callable[..., Any]](command: Decorated) -> Decorated:
    """Add `--host` and `--context` to a command. They default to $STACKD_HOST and $STACKD_CONTEXT."""
    host = click.option(
        "--host",
        metavar="ADDRESS",
        expose_value=False,
        callback=_remember_host,
        help="Daemon address: unix:///run/stackd.sock, or tcp://HOST with --context (default: $STACKD_HOST, else the "
        "local daemon).",
    )
    context = click.option(
        "--context",
        metavar="NAME",
        expose_value=False,
        callback=_remember_context,
        help="Name or path of the context for a remote cluster (default: $STACKD_CONTEXT, which may be a user token).",
    )
    return host(context(command))


def local_host_option[Decorated: Callable[..., Any]](command: Decorated) -> Decorated:
    """Add `--host` to a command that only works with the local daemon."""
    return click.option(
        "--host",
        metavar="ADDRESS",
        expose_value=False,
        callback=_remember_host,
        help="Socket of the local daemon, such as unix:///run/stackd.sock (default: $STACKD_HOST, else the default socket).",
    )(_DATA_DIR_AS_HOST(command))


class DefaultTimeout(int):
    """A `--timeout` that the user didn't give. It yields to the progress deadlines of a deployment."""


def _mark_default(context: click.Context, parameter: click.Parameter, value: int) -> int:
    return DefaultTimeout(value) if context.get_parameter_source("timeout") is click.core.ParameterSource.DEFAULT else value


def timeout_option[Decorated: Callable[..., Any]](command: Decorated) -> Decorated:
    """Add `--timeout` to a command that waits for a rollout."""
    return click.option(
        "--timeout",
        type=DURATION,
        default=DEFAULT_WAIT,
        show_default=f"a deployment's progress deadline, otherwise {DEFAULT_WAIT}",
        callback=_mark_default,
        help="Maximum time to wait (0 for no limit). On timeout, exits with 4 and the rollout continues.",
    )(command)


def resolve_option[Decorated: Callable[..., Any]](command: Decorated) -> Decorated:
    """Add `--resolve-image` to a command that deploys stacks."""
    return click.option(
        "--resolve-image",
        type=click.Choice(("always", "changed", "never")),
        help="Which image tags to resolve to digests: all; those of new and changed services that aren't pinned; or none. "
        "If omitted, all but those of pinned services, which by default are those with data.",
    )(command)


def wait_options[Decorated: Callable[..., Any]](command: Decorated) -> Decorated:
    """Add `--detach` and `--timeout` to a command that starts a rollout."""
    detach = click.option(
        "-d", "--detach", is_flag=True, help="Exit immediately instead of waiting for the change to complete."
    )
    return detach(timeout_option(command))


_FILE_OPTIONS = (
    click.option(
        "-f",
        "--file",
        "paths",
        multiple=True,
        metavar="PATH",
        help="Stack file (- for stdin), or directory to search for stack files (repeatable).",
    ),
    click.option(
        "-n", "--name", metavar="NAME", help="Stack name to use if the files set none. Merges all files into one stack."
    ),
    click.option(
        "-p",
        "--project-name",
        metavar="NAME",
        help="Stack name that overrides the one in the files. Merges all files into one stack.",
    ),
    click.option(
        "--project-directory",
        metavar="DIR",
        type=click.Path(exists=True, file_okay=False),
        help="Base directory for relative paths (default: the directory of the first stack file).",
    ),
    click.option(
        "--env-file",
        "env_files",
        multiple=True,
        metavar="PATH",
        help="File with variables for ${NAME}, instead of the stack's .env (repeatable; later files take precedence).",
    ),
    click.option(
        "--profile",
        "profiles",
        multiple=True,
        metavar="NAME",
        help="Profile to enable, in addition to $COMPOSE_PROFILES (repeatable; * for all).",
    ),
    click.option(
        "--environment",
        default="",
        metavar="NAME",
        help="Environment, such as staging. Its files stack.NAME.yaml and .env.NAME are merged into each stack.",
    ),
    click.option("--suffix", default="", metavar="TEXT", help="Text to append to stack names, such as -staging."),
    click.option(
        "--dialect", type=click.Choice(("swarm", "compose")), help="Rules to follow (default: as in the files, else swarm)."
    ),
)


def file_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add `-f`, `-n` and the other stack file options to a command, which receives them as `selection`."""

    @functools.wraps(command)
    def wrapper(*args: Any, **given: Any) -> Any:
        from stackd.cli.piped_file import read_stdin  # lazy import: only these commands need the loader

        given.setdefault("read_stdin", functools.cache(read_stdin))
        selection = StackSelection(**{name: given.pop(name) for name in StackSelection.__slots__})
        try:
            return command(*args, selection=selection, **given)
        except SelectionError as error:
            ctx = click.get_current_context()
            hint = "" if selection.paths else f"; use -f, as in `{ctx.command_path} -f .` for this directory"
            raise click.UsageError(error.message + hint, ctx) from error

    for option in reversed(_FILE_OPTIONS):
        wrapper = option(wrapper)
    return wrapper


def path_arguments(command: Callable[..., Any]) -> Callable[..., Any]:
    """Let a command take the paths of `file_options` as arguments, too."""

    @functools.wraps(command)
    def wrapper(*args: Any, paths: tuple[str, ...], more_paths: tuple[str, ...] | None, **given: Any) -> Any:
        if "" in (more_paths or ()):  # usually an unset shell variable
            raise click.UsageError("a path is empty; use . for the current directory")
        return command(*args, paths=(*(paths or ()), *(more_paths or ())), **given)

    return click.argument("more_paths", nargs=-1, metavar="[PATH]...", type=click.Path(readable=False))(wrapper)


def override_option[Decorated: Callable[..., Any]](command: Decorated) -> Decorated:
    """Add the `--override` flag, which lets a command change an object by hand even though it is kept in sync with a git
    repository or directory.
    """
    return click.option(
        "--override",
        is_flag=True,
        help="Allow changing an object that a git source manages; shown as drift until the next sync.",
    )(command)


def in_place_option[Decorated: Callable[..., Any]](command: Decorated) -> Decorated:
    """Add `--in-place`, which takes over stacks that Compose or Swarm is already running."""
    return click.option(
        "--in-place",
        is_flag=True,
        help="Take over these stacks from Compose or Swarm on the same hosts. Unchanged Compose containers keep running.",
    )(command)


@dataclass(frozen=True, slots=True)
class RejectedOption:
    """A click callback that rejects an unsupported Docker option with an explanation."""

    why: str

    def __call__(self, ctx: click.Context, param: click.Parameter, value: object) -> None:
        if value:
            raise click.UsageError(f"{param.opts[0]}: {self.why}", ctx)
