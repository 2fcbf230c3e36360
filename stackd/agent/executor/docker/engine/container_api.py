"""What the engine says about a task's container, passed on as it comes: files, output, figures, processes."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncGenerator

from stackd.agent.executor.docker.engine.client import engine_away
from stackd.agent.executor.docker.engine.exec import CHUNK, connect
from stackd.api.agent.task_request import HEAD, AnswerHead, TaskRequest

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
        reader, writer = await connect(engine)
        line = f"{request.method} /containers/{container_id}/{request.target}"
        match request.step:
            case "attach":
                head = f"{line} HTTP/1.1\r\nHost: docker\r\nConnection: Upgrade\r\nUpgrade: tcp\r\nContent-Length: 0\r\n\r\n"
            case "archive" if request.method == "PUT":
                head = f"{line} HTTP/1.1\r\nHost: docker\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\r\n"
            case _:  # the old version, whose answers end with the connection and have no chunks
                head = f"{line} HTTP/1.0\r\nHost: docker\r\nContent-Length: 0\r\n\r\n"
        writer.write(head.encode())
        return cls(request, reader, writer)

    async def output(self) -> AsyncGenerator[tuple[str, bytes], None]:
        """Raises TaskFault if the engine goes away before it answers."""
        try:
            yield HEAD, _head_of(await self._reader.readuntil(b"\r\n\r\n")).encode()
        except (OSError, EOFError, ValueError) as error:
            raise engine_away(error) from error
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


def _head_of(raw: bytes) -> AnswerHead:
    """Raises ValueError."""
    line, *fields = raw.decode("latin-1").split("\r\n")
    status = int(line.split(" ", 2)[1])
    told = {name.lower(): value.strip() for name, _, value in (field.partition(":") for field in fields)}
    headers = {name: told[name.lower()] for name in _PASSED_ON if name.lower() in told}
    return AnswerHead(status=200 if status == _SWITCHED else status, headers=headers)
