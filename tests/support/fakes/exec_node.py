"""A fake node that runs exec commands as local child processes, for tests of the path from client to agent."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from stackd.agent.exec import ExecHandler as AgentCommands
from stackd.agent.executor.exec import ExecCommand, ExecSession
from stackd.agent.executor.monitor.plan import MonitorPlan, PrivilegesPlan
from stackd.agent.executor.process.container_api import TargetTask, handle_request
from stackd.agent.executor.process.exec import ProcessExecSession
from stackd.api.agent.exec import CommandInput, CommandOutput, CommandRequest
from stackd.api.agent.logs import LogLine
from stackd.api.agent.task_request import TaskRequest
from stackd.base.time import Instant
from stackd.manager.dispatcher.exec_streams import ExecStreams


class FakeExecNode:
    """The agent's exec handler, wired directly to the manager's side of the session.

    Commands get the environment variable TASK. The task's files are in `root`, and its log consists of `LINES`.
    """

    LINES = (("stdout", b"one"), ("stderr", b"two"))

    def __init__(self, group: asyncio.TaskGroup, root: Path | None = None) -> None:
        self.root = root
        self.ended = asyncio.Event()
        worker: Any = SimpleNamespace(controller=self)
        stream: Any = SimpleNamespace(send=self._send)
        self.session = ExecStreams(self._request)
        self.agent = AgentCommands(lambda _task: worker, stream, group)
        self.running = 0

    def _request(self, message: CommandRequest | CommandInput) -> None:
        if isinstance(message, CommandRequest):
            self.agent.begin(message)
        else:
            self.agent.handle(message)

    async def _send(self, message: CommandOutput) -> None:
        self.running -= message.is_over
        self.session.on_message(message)

    def disconnect(self) -> None:
        """Simulate a lost session: the manager fails its exec sessions, and the node cancels them."""
        self.session.fail_all()
        for task in asyncio.all_tasks():
            if task.get_name().startswith("command in "):
                task.cancel()

    async def run(self, command: ExecCommand) -> ExecSession:
        self.running += 1
        env = (f"PATH={os.environ['PATH']}", "TASK=1", *command.env)
        rights = PrivilegesPlan(no_new_privileges=False)
        plan = MonitorPlan(
            argv=command.argv,
            env=env,
            working_dir="/",
            isolated=False,
            rights=rights,
            terminal=command.terminal,
            detached=command.detached,
        )
        return await ProcessExecSession.begin(os.getpid(), plan, command.rows, command.columns)

    async def handle_request(self, request: TaskRequest) -> ExecSession:
        self.running += 1
        return handle_request(
            request,
            TargetTask(
                pid=os.getpid(),
                id="t1",
                name="web.1.t1",
                root=str(self.root or ""),
                user="",
                terminal=False,
                memory_bytes=0,
                logs=self._logs,
                ended=self._ended,
            ),
        )

    async def _logs(self, *, follow: bool, tail: int, since: Instant) -> AsyncIterator[Sequence[LogLine]]:
        yield [LogLine(at=Instant(1), stream=stream, line=line) for stream, line in self.LINES]
        if follow:
            await self.ended.wait()

    async def _ended(self) -> int:
        await self.ended.wait()
        return 3


def exec_helper_pids() -> list[str]:
    """Return the PIDs of the exec helper processes that this process has started."""
    return [pid for pid in Path(f"/proc/self/task/{os.getpid()}/children").read_text().split() if _is_exec_helper(pid)]


def _is_exec_helper(pid: str) -> bool:
    try:
        return b"monitor/exec.py" in Path(f"/proc/{pid}/cmdline").read_bytes()
    except OSError:
        return False
