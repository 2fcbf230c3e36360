"""`stackd run`: run a job now, or a one-off command with the settings of a service."""

from __future__ import annotations

import shlex
import signal
import threading
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass

import click

from stackd.api.control.exec import ExecPiece
from stackd.api.control.runs import (
    FOLLOW_RUN,
    RUN_COMMAND,
    START_RUN,
    STOP_RUN,
    RunCommandRequest,
    RunOutput,
    RunRequest,
    StartedRun,
)
from stackd.base.errors import NotFound, StackdError, Unavailable
from stackd.base.time import Duration
from stackd.cli.commands.tasks.streams import EXIT_NOT_STARTED, no_tty_option, relay_streams, terminal_size, write_output
from stackd.cli.core.docker_run_hint import is_docker_run_option, stack_file_hint
from stackd.cli.core.errors import EXIT_INTERRUPTED, NoSuchCommand
from stackd.cli.core.invocation import Daemon, Invocation, pass_invocation
from stackd.cli.core.options import DURATION, example, host_option
from stackd.cli.core.reconnect import stream_with_reconnect
from stackd.cli.targets import Needs, complete_target, resolving

_ARGUMENTS = "stackd.run.arguments"


class _RunCommand(click.Command):
    """The click command for `stackd run`. If it gets `docker run` arguments, such as `--publish` or an image, it fails with a
    hint that shows the equivalent stack file.
    """

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        ctx.meta[_ARGUMENTS] = typed = tuple(args)
        try:
            rest = super().parse_args(ctx, args)
        except click.NoSuchOption as error:
            if not is_docker_run_option(error.option_name):
                raise
        else:
            if not {":", "/"} & set(ctx.params.get("name") or ""):
                return rest
        raise NoSuchCommand("services are defined in stack files", stack_file_hint(typed))


def _image_hint() -> str:
    return f"to run an image as a service, {stack_file_hint(click.get_current_context().meta[_ARGUMENTS])}"


@click.command(
    cls=_RunCommand,
    context_settings={"allow_interspersed_args": False},
    epilog=example(
        "stackd run shop_report",
        "stackd run -it shop_web ./manage.py shell",
        "stackd run -i shop_web ./manage.py dbshell < dump.sql",
        "stackd run --stop shop_report",
    ),
)
@click.option("-i", "--interactive", is_flag=True, help="Forward stdin to the command. Without -t, keep no log of its output.")
@click.option("-t", "--tty", is_flag=True, help="Allocate a pseudo-TTY.")
@no_tty_option
@click.option(
    "-d", "--detach", is_flag=True, help="Start the job or command in the background, and print its name for `stackd logs`."
)
@click.option("-e", "--env", multiple=True, metavar="NAME=VALUE", help="Set an environment variable for the command.")
@click.option("-u", "--user", default="", help="User to run the command as (USER[:GROUP]; default: the service's).")
@click.option("-w", "--workdir", default="", metavar="DIR", help="Working directory of the command.")
@click.option("--entrypoint", metavar="COMMAND", help='Replace the entrypoint; "" removes it.')
@click.option("--timeout", type=DURATION, help="Stop the command after this time, such as 10m.")
@click.option("--stop", is_flag=True, help="Stop the current run of a job, or a one-off command.")
@click.option(
    "--rm",
    is_flag=True,
    hidden=True,
    expose_value=False,
    help="No effect; accepted as in `docker compose run`. A finished command is always removed.",
)
@host_option
@click.argument("name", metavar="JOB|SERVICE", shell_complete=complete_target)
@click.argument("command", nargs=-1)
@resolving(Needs.SERVICE, "name")
@pass_invocation
def run(
    invocation: Invocation,
    interactive: bool,
    tty: bool,
    no_tty: bool,
    detach: bool,
    env: tuple[str, ...],
    user: str,
    workdir: str,
    entrypoint: str | None,
    timeout: Duration | None,
    stop: bool,
    name: str,
    command: tuple[str, ...],
) -> None:
    """Run a job now, or a command with the settings of a service.

    A COMMAND runs in a new task with the service's image, entrypoint, environment, secrets, networks and volumes. Unless it is
    detached, it is stopped when `stackd run` exits. Without a COMMAND, the job runs with the settings in its stack file.

    Shows the output, and exits with the run's exit code, or with 124 after a timeout. Ctrl-C stops the run.
    """
    command = command[1:] if command[:1] == ("--",) else command
    if not command and (interactive or tty or env or user or workdir or entrypoint is not None or timeout):
        raise NoSuchCommand(
            "these options need a COMMAND: without one, the job runs with the settings in its stack file",
            f"add the command; or, {_image_hint()}",
        )
    if command and command[0] in ("-d", "--detach", "--stop", "-i", "-t", "-it"):
        raise click.UsageError(f"put {command[0]} before the name: stackd run {command[0]} {name}")
    if stop and (command or detach):
        raise click.UsageError("--stop takes only the name of a job or one-off command")
    if detach and interactive:
        raise click.UsageError("--detach cannot be combined with -i")
    if no_tty:
        interactive = not detach
        tty = False
    rows, columns = terminal_size(terminal=tty, interactive=interactive)
    request = RunCommandRequest(
        name=name,
        command=command,
        entrypoint=None if entrypoint is None else _split(entrypoint),
        env=tuple(entry if "=" in entry else f"{entry}={invocation.environment.get(entry, '')}" for entry in env),
        user=user,
        working_dir=workdir,
        timeout_ns=timeout or 0,
        interactive=interactive,
        terminal=tty,
        rows=rows,
        columns=columns,
        detached=detach,
    )
    with invocation.daemon() as daemon:
        try:
            code = _stop(daemon, name) if stop else _run_command(daemon, request) if command else _run_job(daemon, request)
        except NotFound as error:
            if not stop and not (error.hint or "").startswith("did you mean"):
                error.hint = f"{error.hint}; or, {_image_hint()}"
            raise
    click.get_current_context().exit(code)


def _split(entrypoint: str) -> tuple[str, ...]:
    try:
        return tuple(shlex.split(entrypoint))
    except ValueError as error:
        raise click.BadParameter(str(error).lower(), param_hint="--entrypoint") from None


def _stop(daemon: Daemon, name: str) -> int:
    daemon.call(STOP_RUN, RunRequest(name=name))
    click.echo(f"stopping {name}")
    return 0


def _run_job(daemon: Daemon, request: RunCommandRequest) -> int:
    started = daemon.call(START_RUN, RunRequest(name=request.name))
    for warning in started.warnings:
        click.echo(f"warning: {warning}", err=True)
    if request.detached:
        click.echo(started.name)
        return 0
    with _stopped_by_interrupt(daemon) as interrupt:
        if started.is_triggered:
            interrupt.run = RunRequest(name=started.name, iteration=started.iteration)
        try:
            code = _follow(daemon, started)
        except KeyboardInterrupt, Unavailable:
            click.echo(f"{started.name} may still be running: see `stackd logs --follow {started.name}`", err=True)
            raise
    return EXIT_INTERRUPTED if interrupt.has_come and code else code


def _follow(daemon: Daemon, started: StartedRun) -> int:
    """Print the output of a job run or one-off command, and return its exit code. After a change of leader, resume the output
    where it stopped.
    """
    seen: dict[str, int] = {}

    def connect() -> Iterable[RunOutput]:
        return daemon.stream(
            FOLLOW_RUN, RunRequest(name=started.name, iteration=started.iteration, seen_ns=tuple(seen.items()))
        )

    for output in stream_with_reconnect(connect):
        write_output(output.stream, output.data)
        if output.task:
            seen[output.task] = output.at_ns
        if output.exit_code is not None:
            if output.error:
                click.echo(f"{started.name} did not complete: {output.error}", err=True)
            return output.exit_code
    return EXIT_NOT_STARTED


def _run_command(daemon: Daemon, request: RunCommandRequest) -> int:
    with _stopped_by_interrupt(daemon) as interrupt:

        def named(pieces: Iterable[ExecPiece]) -> Iterator[ExecPiece]:
            for piece in pieces:
                if piece.task and interrupt.run is None:
                    interrupt.run = RunRequest(name=piece.task)
                    if request.detached:
                        click.echo(piece.task)
                yield piece

        pieces = named(daemon.stream(RUN_COMMAND, request))
        code = relay_streams(daemon, pieces, terminal=request.terminal, interactive=request.interactive)
    return EXIT_INTERRUPTED if interrupt.has_come and code else code


@dataclass(slots=True)
class _Interrupt:
    """The Ctrl-C state of `stackd run`: the job run to stop, once it has started, and whether Ctrl-C was pressed."""

    run: RunRequest | None = None
    has_come: bool = False


@contextmanager
def _stopped_by_interrupt(daemon: Daemon) -> Iterator[_Interrupt]:
    """Make the first Ctrl-C inside the block stop the job run or one-off command, while its remaining output is still shown. A
    second Ctrl-C exits at once.
    """
    interrupt, usual = _Interrupt(), signal.getsignal(signal.SIGINT)

    def stop(request: RunRequest) -> None:
        click.echo(f"stopping {request.name}; press Ctrl-C again to exit without waiting", err=True)
        with suppress(StackdError):  # it has just ended, or the lost connection is reported anyway
            daemon.call(STOP_RUN, request)

    def on_interrupt(_number: int, _frame: object) -> None:
        signal.signal(signal.SIGINT, usual)
        if interrupt.run is None:
            signal.raise_signal(signal.SIGINT)
        interrupt.has_come = True
        threading.Thread(target=stop, args=(interrupt.run,), name="stop", daemon=True).start()

    if usual is signal.SIG_IGN or threading.current_thread() is not threading.main_thread():
        yield interrupt
        return
    signal.signal(signal.SIGINT, on_interrupt)
    try:
        yield interrupt
    finally:
        signal.signal(signal.SIGINT, usual)
