"""Both ends of the message stream between a node's agent and a manager, as a bidirectional gRPC call.

Messages arrive complete, in order and exactly once, or StreamClosed is raised. gRPC's connection errors appear only as that
error's reason. Cancelling a `receive` ends the call, so sessions cancel it only when they end.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import grpc
import grpc.aio

from stackd.api.agent.messages import FromAgent, FromManager
from stackd.api.rpc import codec
from stackd.api.rpc.stream import Stream, StreamClosed
from stackd.base.errors import Unavailable
from stackd.util.shielding import shielded

CLOSE_SECONDS = 1.0
"""Time to wait for the manager to end its half of the gRPC call after an agent closes its session."""


_METHOD = "Session"

Serve = Callable[[Stream[FromAgent, FromManager], Any], Awaitable[None]]
"""Handler of one agent session. It receives the stream and the gRPC context, which identifies the peer (`mtls.peer_of`). The
call ends when the handler returns.
"""


class _CallStream[In, Out]:
    """Base class of both ends of the gRPC stream between an agent and a manager. It encodes messages, serializes writes and
    translates gRPC errors.
    """

    def __init__(self, call: Any, incoming: Any) -> None:
        self._call = call
        self._incoming = incoming
        self._writing = asyncio.Lock()
        self._closed = False

    async def receive(self) -> In:
        if self._closed:
            raise StreamClosed
        try:
            payload = await self._call.read()
        except (grpc.RpcError, asyncio.InvalidStateError) as exc:
            raise StreamClosed(f"connection lost: {_describe_error(exc)}") from exc
        if payload is grpc.aio.EOF:
            raise StreamClosed
        message: In = codec.decode(payload, self._incoming)
        return message

    async def send(self, message: Out) -> None:
        """Send a message. It is still sent if the sender is cancelled, because cancelling a gRPC write would end the call for
        all senders.
        """
        writing = asyncio.ensure_future(self._write(codec.encode(message)))
        writing.add_done_callback(_retrieve_exception)
        await shielded(writing)

    async def _write(self, payload: bytes) -> None:
        async with self._writing:
            if self._closed:
                raise StreamClosed
            try:
                await self._call.write(payload)
            except (grpc.RpcError, grpc.aio.InternalError, asyncio.InvalidStateError) as exc:
                raise StreamClosed(f"connection lost: {_describe_error(exc)}") from exc


def _retrieve_exception(writing: asyncio.Future[None]) -> None:
    """Retrieve a write's exception, so that asyncio doesn't log it as unhandled if the sender was cancelled."""
    if not writing.cancelled():
        writing.exception()


class ServerStream(_CallStream[FromAgent, FromManager]):
    """The manager's end of the gRPC stream to a node's agent. The gRPC call ends when its handler returns."""

    def __init__(self, context: Any) -> None:
        super().__init__(context, FromAgent)

    async def close(self) -> None:
        self._closed = True


class ClientStream(_CallStream[FromManager, FromAgent]):
    """The agent's end of its gRPC stream to a manager."""

    def __init__(self, call: Any) -> None:
        super().__init__(call, FromManager)

    async def close(self) -> None:
        if self._closed:
            return
        self._closed = True
        try:
            async with asyncio.timeout(CLOSE_SECONDS):
                async with self._writing:
                    await self._call.done_writing()
                await self._call.code()
        except grpc.RpcError, asyncio.InvalidStateError, TimeoutError:
            pass  # the call has already ended, or the peer isn't responding
        self._call.cancel()


def dispatcher_handlers(serve: Serve) -> Any:
    """Return the gRPC handler for `stackd.v1.Dispatcher`, which runs `serve` for each agent that opens a session."""

    async def session(_requests: Any, context: Any) -> None:
        stream = ServerStream(context)
        try:
            await serve(stream, context)
        finally:
            await stream.close()

    methods = {_METHOD: grpc.stream_stream_rpc_method_handler(session)}
    return grpc.method_handlers_generic_handler(codec.DISPATCHER_SERVICE, methods)


async def open_session(channel: grpc.aio.Channel) -> ClientStream:
    """Open the bidirectional gRPC stream from an agent to a manager's dispatcher. Raises
    Unavailable("api.manager.unreachable").
    """
    call = channel.stream_stream(f"/{codec.DISPATCHER_SERVICE}/{_METHOD}")()
    try:
        await call.wait_for_connection()
    except grpc.RpcError as exc:
        raise Unavailable("api.manager.unreachable", f"cannot connect to the manager: {_describe_error(exc)}") from exc
    return ClientStream(call)


def _describe_error(exc: BaseException) -> str:
    """Return a one-line description of a gRPC error."""
    return str(exc.details()) if isinstance(exc, grpc.aio.AioRpcError) else str(exc)
