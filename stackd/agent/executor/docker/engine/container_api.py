"""Proxies requests about a task's container (archive, attach, stats, top) to the Docker API, and streams the responses."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncGenerator

from stackd.agent.executor.docker.engine.client import engine_unavailable
from stackd.agent.executor.docker.engine.exec import CHUNK
from stackd.api.agent.task_request import HEAD, TaskRequest, TaskResponseHead
from stackd.http.client import UPGRADE, read_head, send_request

_FORWARDED_HEADERS = ("Content-Type", "X-Docker-Container-Path-Stat")
_SWITCHED = 101


class ContainerResponse:
    """A streamed Docker API response about one container. Implements `ExecSession`."""

    def __init__(self, request: TaskRequest, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._request = request
        self._reader = reader
        self._writer = writer

    @classmethod
    async def begin(cls, engine: str, container_id: str, request: TaskRequest) -> ContainerResponse:
        """Send the request to the Docker Engine at the address `engine`. Raises TaskFault."""
        headers = {}
        if request.step == "attach":
            headers = UPGRADE
        elif request.step == "archive" and request.method == "PUT":
            headers = {"Connection": "close", "Transfer-Encoding": "chunked"}
        try:
            target = f"/containers/{container_id}/{request.target}"
            reader, writer = await send_request(engine, request.method, target, headers=headers)
        except OSError as error:
            raise engine_unavailable(error) from error
        return cls(request, reader, writer)

    async def output(self) -> AsyncGenerator[tuple[str, bytes]]:
        """Yield the response head, then the body. Raises TaskFault if the connection breaks before the head arrives."""
        try:
            status, received = await read_head(self._reader)
        except OSError as error:
            raise engine_unavailable(error) from error
        headers = {name: received[name.lower()] for name in _FORWARDED_HEADERS if name.lower() in received}
        yield HEAD, TaskResponseHead(status=200 if status == _SWITCHED else status, headers=headers).encode()
        with contextlib.suppress(OSError):  # the client will notice that the body is truncated
            while data := await self._reader.read(CHUNK):
                yield "", data

    async def write(self, data: bytes) -> None:
        with contextlib.suppress(OSError):  # Docker has already responded and closed the connection
            match self._request.step:
                case "attach" if data:
                    self._writer.write(data)
                case "attach":
                    self._writer.write_eof()
                case "archive" if self._request.method == "PUT":
                    self._writer.write(b"%x\r\n%s\r\n" % (len(data), data))  # an empty chunk ends the body
                case _:
                    return
            await self._writer.drain()

    async def resize(self, rows: int, columns: int) -> None:
        """Do nothing: clients resize an attached terminal with a separate request."""

    async def ended(self) -> int:
        return 0

    async def close(self) -> None:
        self._writer.close()
