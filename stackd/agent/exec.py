"""Exec sessions and other per-task requests (attach, copy, stats), multiplexed over the agent's stream.

Each session may send `COMMAND_WINDOW` bytes ahead of its reader, so it can't starve other messages. Exec sessions end when the
agent's session ends.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import aclosing

from stackd.agent.credit import Credit
from stackd.agent.executor.exec import Command, CommandFailed, Running
from stackd.agent.tasks.runner import Worker
from stackd.api.agent.messages import COMMAND_WINDOW, CommandInput, CommandOutput, CommandRequest, FromAgent, FromManager
from stackd.api.agent.task_request import HEAD, TaskResponseHead, read_request
from stackd.api.rpc.stream import Stream
from stackd.base.errors import StackdError
from stackd.base.ids import TaskId

log = logging.getLogger(__name__)

COMMANDS_LIMIT = 64
"""Maximum number of concurrent exec sessions on a node."""

PIECE_BYTES = 32 * 1024


class _Open:
    """Input queue and output credit of one exec session that is running or starting."""

    def __init__(self) -> None:
        self.inputs: asyncio.Queue[CommandInput] = asyncio.Queue()
        self.credit = Credit(COMMAND_WINDOW)
        self.task: asyncio.Task[None] | None = None


class Commands:
    """Handles the exec requests of one agent session. Each request runs as an asyncio task in `group`."""

    def __init__(
        self,
        find: Callable[[TaskId], Worker | None],
        stream: Stream[FromManager, FromAgent],
        group: asyncio.TaskGroup,
    ) -> None:
        self._find = find
        self._stream = stream
        self._group = group
        self._open: dict[int, _Open] = {}

    def begin(self, request: CommandRequest) -> None:
        mine = self._open[request.number] = _Open()
        mine.task = self._group.create_task(self._serve(request, mine), name=f"command in {request.task_id}")
        mine.task.add_done_callback(lambda _: self._open.pop(request.number, None))

    def handle(self, message: CommandInput) -> None:
        """Pass input, credit or a cancellation to an exec session. Messages for finished sessions are ignored."""
        mine = self._open.get(message.number)
        if mine is None or mine.task is None:
            return
        if message.cancel:
            mine.task.cancel()
            return
        mine.credit.grant(message.more)
        if message.data or message.end or message.rows:
            mine.inputs.put_nowait(message)

    async def _serve(self, request: CommandRequest, mine: _Open) -> None:
        code, why = None, ""
        try:
            code = await self._run(request, mine)
        except CommandFailed as failure:
            code, why = failure.exit_code, failure.message
        except StackdError as error:
            why = error.message
        except Exception as error:
            log.exception("exec failed unexpectedly: task=%s", request.task_id)
            why = f"internal error: {type(error).__name__}: {error}"
        await self._stream.send(CommandOutput(number=request.number, is_over=True, exit_code=code, error=why))

    async def _run(self, request: CommandRequest, mine: _Open) -> int:
        worker = self._find(request.task_id)
        if worker is None:
            raise StackdError("agent.command.unknown_task", f"task {request.task_id} is not on this node")
        if len(self._open) > COMMANDS_LIMIT:
            raise StackdError("agent.command.too_many", f"too many exec sessions on this node (the limit is {COMMANDS_LIMIT})")
        if request.request:
            running = await worker.controller.answer(read_request(request.request))
        else:
            running = await worker.controller.run(_command(request))
        feeding = asyncio.create_task(self._feed(request.number, running, mine), name="exec input")
        try:
            if request.detached:
                await self._say(request.number, mine, HEAD, TaskResponseHead(status=200).encode())
            async with aclosing(running.output()) as output:
                async for stream, data in output:
                    for start in range(0, len(data), PIECE_BYTES):
                        await self._say(request.number, mine, stream, data[start : start + PIECE_BYTES])
            return await running.ended()
        finally:
            feeding.cancel()
            await running.close()

    async def _say(self, number: int, mine: _Open, stream: str, piece: bytes) -> None:
        await mine.credit.take(len(piece), len(piece))
        await self._stream.send(CommandOutput(number=number, stream=stream, data=piece))

    async def _feed(self, number: int, running: Running, mine: _Open) -> None:
        while True:
            message = await mine.inputs.get()
            if message.rows:
                await running.resize(message.rows, message.columns)
            if message.data:
                await running.write(message.data)
                await self._stream.send(CommandOutput(number=number, taken=len(message.data)))
            if message.end:
                await running.write(b"")


def _command(request: CommandRequest) -> Command:
    return Command(
        argv=request.argv,
        env=request.env,
        user=request.user,
        working_dir=request.working_dir,
        terminal=request.terminal,
        rows=request.rows,
        columns=request.columns,
        detached=request.detached,
    )
