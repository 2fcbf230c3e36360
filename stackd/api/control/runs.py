"""RPC methods of `stackd run`, which start, follow and stop a run of a job, or run a one-off command."""

from __future__ import annotations

from stackd.api.control.exec import ExecPiece
from stackd.api.rpc.method import Empty, Message, Streaming, Unary, methods_in
from stackd.api.rpc.scope import NAMED_SERVICE
from stackd.engine.state.values import UserRole

NOTICE = "notice"
"""The name of the output stream for stackd's own messages about a run, one per piece."""


class RunRequest(Message, frozen=True, kw_only=True):
    """Request to start, follow or stop a run of the job `name`. `iteration` is the number of the run; 0 means the current run,
    or a new one.

    To resume following a run, `seen_ns` has the time of the last line that was received from each task, by task ID.
    """

    name: str
    iteration: int = 0
    seen_ns: tuple[tuple[str, int], ...] = ()


class StartedRun(Message, frozen=True, kw_only=True):
    """A started run of a job or one-off command. It can be stopped only if `is_triggered`, which means that the job runs on a
    schedule or on request, and not because it was deployed.
    """

    name: str
    iteration: int
    is_triggered: bool
    warnings: tuple[str, ...] = ()


class RunOutput(Message, frozen=True, kw_only=True):
    """A message with the output of a job or one-off command: whole lines that `task` wrote to `stream` up to the time `at_ns`,
    or a notice from stackd (the stream NOTICE). The last message has the `exit_code`, and an `error` unless the run completed.
    """

    stream: str = ""
    data: bytes = b""
    task: str = ""
    at_ns: int = 0
    exit_code: int | None = None
    error: str = ""


class RunCommandRequest(Message, frozen=True, kw_only=True):
    """Request to run `command` once with the settings of the service `name`.

    `env` is added to the service's environment, and the other options override the service's settings if they are set. Unless
    it is `detached`, the command is stopped when the call ends.
    """

    name: str
    command: tuple[str, ...]
    entrypoint: tuple[str, ...] | None = None
    env: tuple[str, ...] = ()
    user: str = ""
    working_dir: str = ""
    timeout_ns: int = 0
    interactive: bool = False
    terminal: bool = False
    rows: int = 0
    columns: int = 0
    detached: bool = False

    def __repr__(self) -> str:
        return f"RunCommandRequest(name={self.name!r}, command={self.command[:1]!r})"


START_RUN = Unary("Control.StartRun", RunRequest, StartedRun, needs=UserRole.DEPLOYER, scope=NAMED_SERVICE)
STOP_RUN = Unary("Control.StopRun", RunRequest, Empty, needs=UserRole.DEPLOYER, scope=NAMED_SERVICE)
FOLLOW_RUN = Streaming("Control.FollowRun", RunRequest, RunOutput, needs=UserRole.DEPLOYER, scope=NAMED_SERVICE)
RUN_COMMAND = Streaming("Control.RunCommand", RunCommandRequest, ExecPiece, scope=NAMED_SERVICE, is_exec=True)
"""Its responses are those of `Exec`, after a first one whose `task` is the name of the new one-off job."""

RUN_METHODS = methods_in(globals())
