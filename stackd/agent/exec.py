"""Serves `docker exec`-style commands and other per-task requests (attach, copy, stats) over the agent's connection to the
manager.

Each request may send `COMMAND_WINDOW` bytes ahead of its reader, so it can't starve other messages. All requests end when that
connection ends.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import aclosing

from stackd.agent.credit import Credit
from stackd.agent.executor.exec import CommandFailed, ExecCommand, ExecSession
from stackd.agent.layers.download import download
from stackd.agent.layers.watcher import LayerWatcher
from stackd.agent.port_forward import PortSession
from stackd.agent.tasks.runner import TaskRunner
from stackd.api.agent.exec import COMMAND_WINDOW, CommandInput, CommandOutput, CommandRequest
from stackd.api.agent.messages import FromAgent, FromManager
from stackd.api.agent.task_request import HEAD, TaskResponseHead, read_request
from stackd.api.rpc.stream import Stream
from stackd.base.errors import StackdError
from stackd.base.ids import TaskId

log = logging.getLogger(__name__)

MAX_EXEC_SESSIONS = 64
"""Maximum number of concurrent exec sessions on a node."""

CHUNK_BYTES = 32 * 1024


class _ExecState:
    """Input queue and flow-control window of one exec session that is running or starting."""

    def __init__(self) -> None:
        self.inputs: asyncio.Queue[CommandInput] = asyncio.Queue()
        self.credit = Credit(COMMAND_WINDOW)
        self.task: asyncio.Task[None] | None = None


class ExecHandler:
    """Runs the `docker exec`-style requests that arrive on one connection to the manager. Each runs as an asyncio task in
    `group`.
    """

    def __init__(
        self,
        find: Callable[[TaskId], TaskRunner | None],
        stream: Stream[FromManager, FromAgent],
        group: asyncio.TaskGroup,
        layers: LayerWatcher | None = None,
    ) -> None:
        self._layers = layers
        self._find = find
        self._stream = stream
        self._group = group
        self._sessions: dict[int, _ExecState] = {}

    def begin(self, request: CommandRequest) -> None:
        state = self._sessions[request.number] = _ExecState()
        state.task = self._group.create_task(self._serve(request, state), name=f"command in {request.task_id}")
        state.task.add_done_callback(lambda _: self._sessions.pop(request.number, None))

    def handle(self, message: CommandInput) -> None:
        """Pass input, flow-control credit or a cancellation to an exec session. Messages for finished sessions are ignored."""
        state = self._sessions.get(message.number)
        if state is None or state.task is None:
            return
        if message.cancel:
            state.task.cancel()
            return
        state.credit.grant(message.more)
        if message.data or message.end or message.rows:
            state.inputs.put_nowait(message)

    async def _serve(self, request: CommandRequest, state: _ExecState) -> None:
        code, reason = None, ""
        try:
            code = await self._run(request, state)
        except CommandFailed as failure:
            code, reason = failure.exit_code, failure.message
        except StackdError as error:
            reason = error.message
        except Exception as error:
            log.exception("exec failed unexpectedly: task=%s", request.task_id)
            reason = f"internal error: {type(error).__name__}: {error}"
        await self._stream.send(CommandOutput(number=request.number, is_over=True, exit_code=code, error=reason))

    async def _run(self, request: CommandRequest, state: _ExecState) -> int:
        if len(self._sessions) > MAX_EXEC_SESSIONS:
            raise StackdError(
                "agent.command.too_many", f"too many exec sessions on this node (the limit is {MAX_EXEC_SESSIONS})"
            )
        session = await self._open(request)
        input_task = asyncio.create_task(self._forward_input(request.number, session, state), name="exec input")
        try:
            if request.detached or request.attach:
                await self._send_output(request.number, state, HEAD, TaskResponseHead(status=200).encode())
            async with aclosing(session.output()) as output:
                async for stream, data in output:
                    for start in range(0, len(data), CHUNK_BYTES):
                        await self._send_output(request.number, state, stream, data[start : start + CHUNK_BYTES])
            return await session.ended()
        finally:
            input_task.cancel()
            await session.close()

    async def _open(self, request: CommandRequest) -> ExecSession:
        if self._layers is not None and self._layers.keeper.records.get(request.task_id):
            return await download(self._layers, request)
        runner = self._find(request.task_id)
        if runner is None:
            raise StackdError("agent.command.unknown_task", f"task {request.task_id} is not on this node")
        if request.port:
            pid = runner.status.pid
            if not pid or (port := runner.controller.bound_port(pid, request.port)) is None:
                raise StackdError("agent.command.failed", "cannot forward the port: the task's process is not visible yet")
            return await PortSession.open(pid, port)
        if request.attach:
            return await runner.controller.attach(request.rows, request.columns)
        if request.request:
            return await runner.controller.handle_request(read_request(request.request))
        return await runner.controller.run(_command(request))

    async def _send_output(self, number: int, state: _ExecState, stream: str, chunk: bytes) -> None:
        await state.credit.take(len(chunk), len(chunk))
        await self._stream.send(CommandOutput(number=number, stream=stream, data=chunk))

    async def _forward_input(self, number: int, session: ExecSession, state: _ExecState) -> None:
        while True:
            message = await state.inputs.get()
            if message.rows:
                await session.resize(message.rows, message.columns)
            if message.data:
                await session.write(message.data)
                await self._stream.send(CommandOutput(number=number, taken=len(message.data)))
            if message.end:
                await session.write(b"")


def _command(request: CommandRequest) -> ExecCommand:
    return ExecCommand(
        argv=request.argv,
        env=request.env,
        user=request.user,
        working_dir=request.working_dir,
        terminal=request.terminal,
        rows=request.rows,
        columns=request.columns,
        detached=request.detached,
        allowed=request.allowed,
    )
