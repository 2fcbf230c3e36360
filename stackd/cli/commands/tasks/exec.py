"""`stackd exec`: run a command or shell in a task on any node."""

from __future__ import annotations

import os
import shutil
import signal
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress

import click

from stackd.api.agent.task_request import HEAD
from stackd.api.control.exec import EXEC, EXEC_INPUT, ExecInputRequest, ExecRequest
from stackd.base.errors import Refused, StackdError
from stackd.cli.core.invocation import Daemon, Invocation, pass_invocation
from stackd.cli.core.options import example, host_option

_CHUNK = 32 * 1024

EXIT_NOT_STARTED = 125
"""Exit code if the command could not be started, as in Docker."""


@click.command(
    name="exec",
    context_settings={"allow_interspersed_args": False},
    epilog=example("stackd exec -it hello_web sh", "stackd exec hello_web.2 ps aux", "stackd exec -i shop_db psql < dump.sql"),
)
@click.option("-i", "--interactive", is_flag=True, help="Forward stdin to the command.")
@click.option("-t", "--tty", is_flag=True, help="Allocate a pseudo-TTY.")
@click.option("-d", "--detach", is_flag=True, help="Run the command in the background and discard its output.")
@click.option("-e", "--env", multiple=True, metavar="NAME=VALUE", help="Set an environment variable.")
@click.option("-u", "--user", default="", help="User to run as (USER[:GROUP]; default: the task's user).")
@click.option("-w", "--workdir", default="", metavar="DIR", help="Working directory inside the task.")
@host_option
@click.argument("name", metavar="SERVICE|TASK")
@click.argument("command", nargs=-1, required=True)
@pass_invocation
def exec_(
    invocation: Invocation,
    interactive: bool,
    tty: bool,
    detach: bool,
    env: tuple[str, ...],
    user: str,
    workdir: str,
    name: str,
    command: tuple[str, ...],
) -> None:
    """Run a command in a running task.

    The task can be on any node. For a service, its first running task is used. Exits with the command's exit code. Unless it is
    detached, the command is stopped when `stackd exec` exits.
    """
    if command[0] == "--":  # as in `kubectl exec NAME -- COMMAND`
        command = command[1:]
    if not command:
        raise click.UsageError("specify a command after --")
    if detach and interactive:
        raise click.UsageError("--detach cannot be combined with -i")
    if tty and interactive and not sys.stdin.isatty():
        raise Refused("exec.no_terminal", "the input device is not a TTY", hint="omit -t")
    size = shutil.get_terminal_size() if tty else None
    request = ExecRequest(
        name=name,
        command=command,
        env=env,
        user=user,
        working_dir=workdir,
        terminal=tty,
        rows=size.lines if size else 0,
        columns=size.columns if size else 0,
        detached=detach,
    )
    with invocation.daemon() as daemon:
        code = _run(daemon, request, interactive=interactive)
    click.get_current_context().exit(code)


def _run(daemon: Daemon, request: ExecRequest, *, interactive: bool) -> int:
    """Run a command in a task's container for `stackd exec`, copy its output to the local stdout and stderr, and return its
    exit code.
    """
    with _terminal(raw=request.terminal and interactive):
        for chunk in daemon.stream(EXEC, request):
            if request.detached and chunk.stream == HEAD:
                return 0
            if chunk.session and not request.detached:
                if request.terminal:
                    _forward_resizes(daemon, chunk.session)
                _start_input(daemon, chunk.session, interactive=interactive)
            if chunk.data:
                target = sys.stderr if chunk.stream == "stderr" else sys.stdout
                target.buffer.write(chunk.data)
                target.buffer.flush()
            if chunk.is_over:
                if chunk.error:
                    click.echo(f"{chunk.error}\r" if request.terminal and interactive else chunk.error, err=True)
                return EXIT_NOT_STARTED if chunk.exit_code is None else chunk.exit_code
    return EXIT_NOT_STARTED


def _start_input(daemon: Daemon, session: str, *, interactive: bool) -> None:
    """Start a background thread that forwards the local stdin to the command that `stackd exec` runs in a task. Without
    `interactive`, the thread only closes that command's stdin.
    """

    def forward_stdin() -> None:
        with suppress(StackdError):  # the command has exited
            while interactive and (data := os.read(sys.stdin.fileno(), _CHUNK)):
                daemon.call(EXEC_INPUT, ExecInputRequest(session=session, data=data))
            daemon.call(EXEC_INPUT, ExecInputRequest(session=session, end=True))

    threading.Thread(target=forward_stdin, name="input", daemon=True).start()


def _forward_resizes(daemon: Daemon, session: str) -> None:
    """Resize the exec session's terminal whenever the local terminal is resized (SIGWINCH)."""

    def send_size() -> None:
        size = shutil.get_terminal_size()
        with suppress(StackdError):
            daemon.call(EXEC_INPUT, ExecInputRequest(session=session, rows=size.lines, columns=size.columns))

    signal.signal(signal.SIGWINCH, lambda *_: threading.Thread(target=send_size, daemon=True).start())


@contextmanager
def _terminal(*, raw: bool) -> Iterator[None]:
    """Put the terminal in raw mode inside the block if `raw` is set, so that all keys reach the command, including Ctrl-C."""
    if not raw:
        yield
        return
    import termios  # not available on Windows, where no terminal is forwarded
    import tty

    descriptor = sys.stdin.fileno()
    before = termios.tcgetattr(descriptor)
    tty.setraw(descriptor)
    try:
        yield
    finally:
        termios.tcsetattr(descriptor, termios.TCSADRAIN, before)
