"""RPC methods that run a command in a task, or send it a Docker container API request such as a file copy. Output is a server
stream and input is sent in separate unary calls, so any manager can forward both to the leader like other calls.
"""

from __future__ import annotations

from stackd.api.rpc.method import Empty, Message, Streaming, Unary, methods_in
from stackd.api.rpc.scope import CHECKED_BY_HANDLER, Scope, Targets
from stackd.base.errors import Refused

TERMINAL_SIZE_MAX = 2**16 - 1


def check_terminal_size(rows: int, columns: int) -> None:
    """Raise Refused unless a terminal can have this size."""
    if not (0 <= rows <= TERMINAL_SIZE_MAX and 0 <= columns <= TERMINAL_SIZE_MAX):
        raise Refused("spec.value.range", f"a terminal has between 0 and {TERMINAL_SIZE_MAX} rows and columns")


class ExecRequest(Message, frozen=True, kw_only=True):
    """Request to run `command` in a task, or in the first running task of a service.

    An empty `user` or `working_dir` means the task's own. With a `terminal`, all output is one stream. A `detached` command
    keeps running after the caller disconnects. It has no input or output, except for an HTTP status that confirms its start.
    `request` may replace the command with a Docker container API request, such as a file copy, whose response also begins with
    an HTTP status.
    """

    name: str
    command: tuple[str, ...]
    env: tuple[str, ...] = ()
    user: str = ""
    working_dir: str = ""
    terminal: bool = False
    rows: int = 0
    columns: int = 0
    detached: bool = False
    request: str = ""
    port: int = 0
    """Instead of running a command, connect the input and output to this TCP port of the task."""

    def __repr__(self) -> str:
        return f"ExecRequest(name={self.name!r}, command={self.command[:1]!r}, request={self.request!r})"


class ExecPiece(Message, frozen=True, kw_only=True):
    """One message of an exec session's output. The first names the task, and has the `session` ID with which the client sends
    input. The last has `is_over` set, with the exit code, and an `error` if the command failed to start.
    """

    session: str = ""
    task: str = ""
    stream: str = ""
    data: bytes = b""
    is_over: bool = False
    exit_code: int | None = None
    error: str = ""


class ExecInputRequest(Message, frozen=True, kw_only=True):
    """Request to send stdin data to a command, to close its stdin (`end`), or to resize its terminal."""

    session: str
    data: bytes = b""
    end: bool = False
    rows: int = 0
    columns: int = 0

    def __repr__(self) -> str:
        return f"ExecInputRequest(<{len(self.data)} bytes>)"


def _exec_targets(request: ExecRequest) -> Targets:
    if request.request:  # it can also name a kept container, and some requests aren't audited
        return Targets(refused="copy files or send Docker's requests to a task")
    return Targets(services=(request.name,))


EXEC = Streaming("Control.Exec", ExecRequest, ExecPiece, scope=Scope(_exec_targets), is_exec=True)
EXEC_INPUT = Unary("Control.ExecInput", ExecInputRequest, Empty, scope=CHECKED_BY_HANDLER, is_exec=True)

EXEC_METHODS = methods_in(globals())
