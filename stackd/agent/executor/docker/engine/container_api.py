"""What the engine says about a task's container, passed on as it comes: files, output, figures, processes."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncGenerator

from stackd.agent.executor.docker.engine.client import engine_away
from stackd.agent.executor.docker.engine.exec import CHUNK
from stackd.api.agent.task_request import HEAD, AnswerHead, TaskRequest
from stackd.http.client import UPGRADE, read_head, send_request

_PASSED_ON = ("Content-Type", "X-Docker-Container-Path-Stat")
_SWITCHED = 101


class EngineAnswer:
    """Implements `Running`."""

    def __init__(self, request: TaskRequest, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._request = request
        self._reader = reader
        self._writer = writer

    @classmethod
    async def begin(cls, engine: str, container_id: str, request: TaskRequest) -> EngineAnswer:
        """Ask the engine at this address. Raises TaskFault."""
        headers = {}
        if request.step == "attach":
            headers = UPGRADE
        elif request.step == "archive" and request.method == "PUT":
            headers = {"Connection": "close", "Transfer-Encoding": "chunked"}
        try:
            target = f"/containers/{container_id}/{request.target}"
            reader, writer = await send_request(engine, request.method, target, headers=headers)
        except OSError as error:
            raise engine_away(error) from error
        return cls(request, reader, writer)

    async def output(self) -> AsyncGenerator[tuple[str, bytes], None]:
        """Raises TaskFault if the engine goes away before it answers."""
        try:
            status, received = await read_head(self._reader)
        except OSError as error:
            raise engine_away(error) from error
        headers = {name: received[name.lower()] for name in _PASSED_ON if name.lower() in received}
        yield HEAD, AnswerHead(status=200 if status == _SWITCHED else status, headers=headers).encode()
        with contextlib.suppress(OSError):  # then it isn't whole, as its reader finds
            while data := await self._reader.read(CHUNK):
                yield "", data

    async def write(self, data: bytes) -> None:
        with contextlib.suppress(OSError):  # it has answered already
            match self._request.step:
                case "attach" if data:
                    self._writer.write(data)
                case "attach":
                    self._writer.write_eof()
                case "archive" if self._request.method == "PUT":
                    self._writer.write(b"%x\r\n%s\r\n" % (len(data), data))  # an empty chunk is the end
                case _:
                    return
            await self._writer.drain()

    async def resize(self, rows: int, columns: int) -> None:
        """That is a request of its own."""

    async def ended(self) -> int:
        return 0

    async def close(self) -> None:
        self._writer.close()
