"""Docker's calls about a container, for a task that this node's engine doesn't have: it is elsewhere, or no container at all.

Each is a question to the task (`api.agent.task_request`) and travels as a command in it does.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing, suppress
from dataclasses import dataclass

from stackd.api.agent.task_request import HEAD, AnswerHead, TaskRequest, read_head
from stackd.api.control.exec import EXEC, EXEC_INPUT, ExecInputRequest, ExecPiece, ExecRequest
from stackd.api.rpc.method import Caller
from stackd.api.rpc.router import Calls
from stackd.base.errors import Refused, StackdError, Unavailable
from stackd.daemon.docker_api.logs import RAW
from stackd.http.messages import Request, Response, Takeover
from stackd.http.stream import Stream

_GOOD = 200
"""With any other status there is next to nothing in the body."""


@dataclass(frozen=True, slots=True)
class Conversation:
    """With one command, or one question, in a task."""

    calls: Calls
    caller: Caller
    session: str
    pieces: AsyncGenerator[ExecPiece, None]

    async def feed(self, source: Callable[[], Awaitable[bytes]]) -> None:
        """Give it all that comes from there, and then the end."""
        with suppress(StackdError, OSError):  # it is over
            while data := await source():
                await self.calls.call(EXEC_INPUT, ExecInputRequest(session=self.session, data=data), self.caller)
            await self.calls.call(EXEC_INPUT, ExecInputRequest(session=self.session, end=True), self.caller)

    async def head(self) -> AnswerHead:
        """That of an answer. Raises Refused if there is none, and Unavailable if the node is lost."""
        async for piece in self.pieces:
            if piece.stream == HEAD:
                return read_head(piece.data)
            if piece.is_over:
                raise Refused("exec.failed", piece.error or "the task doesn't answer")
        raise Refused("exec.failed", "the task doesn't answer")

    async def body(self) -> AsyncGenerator[bytes, None]:
        """The rest of an answer. Raises Unavailable if it isn't whole."""
        async with aclosing(self.pieces):
            async for piece in self.pieces:
                if piece.data:
                    yield piece.data
                if piece.error:
                    raise Unavailable("exec.failed", piece.error)


async def converse(calls: Calls, caller: Caller, request: ExecRequest) -> Conversation:
    """Raises StackdError if it can't be."""
    pieces = calls.stream(EXEC, request, caller)
    return Conversation(calls, caller, (await anext(pieces)).session, pieces)


async def answered(calls: Calls, caller: Caller, task: str, question: TaskRequest, request: Request) -> Response | Takeover:
    """What the task says to a client's request. Raises StackdError."""
    talk = await converse(calls, caller, ExecRequest(name=task, command=(), request=question.text))
    if question.step == "attach":
        return await _attached(talk, request)
    feeding = asyncio.create_task(talk.feed(request.read), name="to a task") if question.method == "PUT" else None
    try:
        head = await talk.head()
        if head.status != _GOOD or question.method in ("HEAD", "PUT"):
            body = b"".join([piece async for piece in talk.body()])
            return Response(head.status, body, head.headers)
        return Response(head.status, talk.body(), head.headers)
    except BaseException:
        await talk.pieces.aclose()
        raise
    finally:
        if feeding is not None:
            feeding.cancel()


async def _attached(talk: Conversation, request: Request) -> Response | Takeover:
    try:
        head = await talk.head()
    except BaseException:
        await talk.pieces.aclose()
        raise
    if head.status != _GOOD:
        return Response(head.status, b"".join([piece async for piece in talk.body()]), head.headers)

    async def carry(client: Stream) -> None:
        feeding = asyncio.create_task(talk.feed(client.read), name="to a task")
        try:
            async with aclosing(talk.body()) as body:
                await client.write(opening(request, head.headers.get("Content-Type", RAW)))
                async for data in body:
                    await client.write(data)
        except (StackdError, ConnectionError):
            pass  # one of the two has gone
        finally:
            feeding.cancel()

    return Takeover(carry)


def opening(request: Request, kind: str = RAW) -> bytes:
    """The head of an answer behind which the connection belongs to client and task."""
    upgrade = b"HTTP/1.1 101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n"
    begin = upgrade if "upgrade" in request.head.headers else b"HTTP/1.1 200 OK\r\n"
    return begin + f"Content-Type: {kind}\r\n\r\n".encode()
