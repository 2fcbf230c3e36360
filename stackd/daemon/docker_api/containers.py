"""Docker container endpoints for tasks that the local Docker Engine doesn't have: tasks on other nodes, and tasks run without
Docker.

Each request is relayed to the task's node over the same RPC as an exec command (`api.agent.task_request`).
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing, suppress
from dataclasses import dataclass

from stackd.api.agent.task_request import HEAD, TaskRequest, TaskResponseHead, read_head
from stackd.api.control.exec import EXEC, EXEC_INPUT, ExecInputRequest, ExecPiece, ExecRequest
from stackd.api.rpc.method import Caller
from stackd.api.rpc.router import RpcRouter
from stackd.base.errors import Refused, StackdError, Unavailable
from stackd.daemon.docker_api.logs import RAW
from stackd.http.messages import Hijack, Request, Response
from stackd.http.stream import Stream

_HTTP_OK = 200
"""The only HTTP status whose body may be large enough to need streaming."""


@dataclass(frozen=True, slots=True)
class ExecConnection:
    """The client side of an exec session, which carries a command or a file copy or stats request to a task."""

    calls: RpcRouter
    caller: Caller
    session: str
    pieces: AsyncGenerator[ExecPiece]

    async def feed(self, source: Callable[[], Awaitable[bytes]]) -> None:
        """Send all data from `source` to the command's stdin, then close stdin."""
        with suppress(StackdError, OSError):  # the session has ended
            while data := await source():
                await self.calls.call(EXEC_INPUT, ExecInputRequest(session=self.session, data=data), self.caller)
            await self.calls.call(EXEC_INPUT, ExecInputRequest(session=self.session, end=True), self.caller)

    async def head(self) -> TaskResponseHead:
        """Return the status and headers of the task's response. Raises Refused if there is none, and Unavailable if the node
        disconnects.
        """
        async for piece in self.pieces:
            if piece.stream == HEAD:
                return read_head(piece.data)
            if piece.is_over:
                raise Refused("exec.failed", piece.error or "the task did not respond")
        raise Refused("exec.failed", "the task did not respond")

    async def body(self) -> AsyncGenerator[bytes]:
        """Yield the response body. Raises Unavailable if it is truncated."""
        async with aclosing(self.pieces):
            async for piece in self.pieces:
                if piece.data:
                    yield piece.data
                if piece.error:
                    raise Unavailable("exec.failed", piece.error)


async def open_exec(calls: RpcRouter, caller: Caller, request: ExecRequest) -> ExecConnection:
    """Start an exec session. Raises StackdError on failure."""
    pieces = calls.stream(EXEC, request, caller)
    return ExecConnection(calls, caller, (await anext(pieces)).session, pieces)


async def forward_to_task(
    calls: RpcRouter, caller: Caller, task: str, task_request: TaskRequest, request: Request
) -> Response | Hijack:
    """Forward a Docker client's container request, such as a file copy, stats or attach, to the node that runs `task`, and
    return the response. Raises StackdError.
    """
    connection = await open_exec(calls, caller, ExecRequest(name=task, command=(), request=task_request.text))
    if task_request.step == "attach":
        return await _attach(connection, request)
    feeding = asyncio.create_task(connection.feed(request.read), name="task input") if task_request.method == "PUT" else None
    try:
        head = await connection.head()
        if head.status != _HTTP_OK or task_request.method in ("HEAD", "PUT"):
            body = b"".join([piece async for piece in connection.body()])
            return Response(head.status, body, head.headers)
        return Response(head.status, connection.body(), head.headers)
    except BaseException:
        await connection.pieces.aclose()
        raise
    finally:
        if feeding is not None:
            feeding.cancel()


async def _attach(connection: ExecConnection, request: Request) -> Response | Hijack:
    try:
        head = await connection.head()
    except BaseException:
        await connection.pieces.aclose()
        raise
    if head.status != _HTTP_OK:
        return Response(head.status, b"".join([piece async for piece in connection.body()]), head.headers)

    async def relay(client: Stream) -> None:
        feeding = asyncio.create_task(connection.feed(client.read), name="task input")
        try:
            async with aclosing(connection.body()) as body:
                await client.write(hijack_response_head(request, head.headers.get("Content-Type", RAW)))
                async for data in body:
                    await client.write(data)
        except StackdError, ConnectionError:
            pass  # the client or the task has disconnected
        finally:
            feeding.cancel()

    return Hijack(relay)


def hijack_response_head(request: Request, kind: str = RAW) -> bytes:
    """Return the HTTP response head that precedes a hijacked connection between the client and the task."""
    upgrade = b"HTTP/1.1 101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n"
    begin = upgrade if "upgrade" in request.head.headers else b"HTTP/1.1 200 OK\r\n"
    return begin + f"Content-Type: {kind}\r\n\r\n".encode()
