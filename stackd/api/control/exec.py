"""The calls that run a command in a task, or ask something of it. What comes back is a stream, and what is given goes in calls
of its own: so both travel as every call does, through any manager."""

from __future__ import annotations

from stackd.api.rpc.method import Empty, Message, Streaming, Unary, methods_in


class ExecRequest(Message, frozen=True, kw_only=True):
    """Run `command` in a task, or in the first one of a service that runs. `user` and `working_dir` "" are the task's own. With
    a `terminal` all output is one stream. A `detached` command goes on when its caller goes. It is given and says nothing, but
    that it runs: by a head, as a `request` is answered, which stands in place of a command (`api.agent.task_request`)."""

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

    def __repr__(self) -> str:
        return f"ExecRequest(name={self.name!r}, command={self.command[:1]!r}, request={self.request!r})"


class ExecPiece(Message, frozen=True, kw_only=True):
    """The first one has the `session` for which there may be input, and the task. The last one `is_over`: it has the exit code,
    and an `error` if the command didn't run."""

    session: str = ""
    task: str = ""
    stream: str = ""
    data: bytes = b""
    is_over: bool = False
    exit_code: int | None = None
    error: str = ""


class ExecInputRequest(Message, frozen=True, kw_only=True):
    """Input for a command, or its `end`; or another size of its terminal."""

    session: str
    data: bytes = b""
    end: bool = False
    rows: int = 0
    columns: int = 0

    def __repr__(self) -> str:
        return f"ExecInputRequest(<{len(self.data)} bytes>)"


EXEC = Streaming("Control.Exec", ExecRequest, ExecPiece)
EXEC_INPUT = Unary("Control.ExecInput", ExecInputRequest, Empty)

EXEC_METHODS = methods_in(globals())
