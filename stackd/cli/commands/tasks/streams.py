"""Connects the local standard streams and terminal to a command on a node, for `stackd exec` and `stackd run`."""

from __future__ import annotations

import os
import shutil
import signal
import sys
import threading
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress

import click

from stackd.api.control.exec import EXEC_INPUT, ExecInputRequest, ExecPiece
from stackd.api.control.runs import NOTICE
from stackd.base.errors import Refused, StackdError
from stackd.cli.core.invocation import Daemon

_CHUNK = 32 * 1024

EXIT_NOT_STARTED = 125
"""Exit code if the command could not be started, as in Docker."""

no_tty_option = click.option(
    "-T", "--no-tty", "--no-TTY", "no_tty", is_flag=True, help="Forward stdin without a pseudo-TTY, as in Compose."
)


def terminal_size(*, terminal: bool, interactive: bool) -> tuple[int, int]:
    """Return the rows and columns of the TTY to allocate for a command in a task, or zeros if it gets none. Raises Refused if
    the command is interactive and has a TTY, but the local stdin is not a terminal.
    """
    if terminal and interactive and not sys.stdin.isatty():
        raise Refused("exec.no_terminal", "the input device is not a TTY", hint="omit -t")
    size = _local_size()
    return (size.lines, size.columns) if terminal else (0, 0)


def _local_size() -> os.terminal_size:
    """Return the local terminal's size. $LINES and $COLUMNS are used only if there is no terminal, because they aren't updated
    when it is resized.
    """
    for descriptor in (1, 0):
        with suppress(OSError):
            if all(size := os.get_terminal_size(descriptor)):
                return size
    return shutil.get_terminal_size()


def relay_streams(daemon: Daemon, pieces: Iterable[ExecPiece], *, terminal: bool, interactive: bool) -> int:
    """Copy a command's output to the local stdout and stderr, send it the local input, and return its exit code."""
    with ExitStack() as raw_mode:
        for piece in pieces:
            if piece.session:
                raw_mode.enter_context(_terminal(raw=terminal and interactive))
                if terminal and sys.platform != "win32":
                    _forward_resizes(daemon, piece.session)
                _start_input(daemon, piece.session, interactive=interactive)
            write_output(piece.stream, piece.data)
            if piece.is_over:
                raw_mode.close()
                return report_end(piece)
    return EXIT_NOT_STARTED


def write_output(stream: str, data: bytes) -> None:
    """Write a remote command's output unchanged to the local stdout or stderr, whichever it came from. Notices from stackd
    itself go to stderr.
    """
    if stream == NOTICE:
        click.echo(data.decode(errors="replace"), err=True)
    elif data:
        target = sys.stderr if stream == "stderr" else sys.stdout
        target.buffer.write(data)
        target.buffer.flush()


def report_end(piece: ExecPiece) -> int:
    """Print the error, if any, from the final message of a command that ran in a task, and return the command's exit code."""
    if piece.error:
        click.echo(piece.error, err=True)
    return EXIT_NOT_STARTED if piece.exit_code is None else piece.exit_code


def _start_input(daemon: Daemon, session: str, *, interactive: bool) -> None:
    """Start a background thread that forwards the local stdin to a command in a task. Without `interactive`, the thread only
    closes that command's stdin.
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
        size = _local_size()
        with suppress(StackdError):
            daemon.call(EXEC_INPUT, ExecInputRequest(session=session, rows=size.lines, columns=size.columns))

    signal.signal(signal.SIGWINCH, lambda *_: threading.Thread(target=send_size, daemon=True).start())


@contextmanager
def _terminal(*, raw: bool) -> Iterator[None]:
    """Put the terminal in raw mode inside the block if `raw` is set, so that all keys reach the command, including Ctrl-C."""
    if not raw or sys.platform == "win32":
        yield
        return
    import termios  # not available on Windows, where input is sent line by line
    import tty

    descriptor = sys.stdin.fileno()
    before = termios.tcgetattr(descriptor)
    tty.setraw(descriptor)
    try:
        yield
    finally:
        termios.tcsetattr(descriptor, termios.TCSADRAIN, before)
