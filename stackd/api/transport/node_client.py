"""A node's client for managers: the agent stream, and calls that the node makes on its own behalf.

Each call opens its own connection with the node's current certificate. A renewed certificate is therefore used from the next
call on, while running calls keep the old one. The caller chooses the manager.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator

import grpc
import grpc.aio

from stackd.api.agent.messages import FromAgent, FromManager
from stackd.api.rpc import codec
from stackd.api.rpc.method import Streaming, Unary
from stackd.api.transport.agent_stream import ClientStream, open_session
from stackd.api.transport.mtls import TlsMaterial, secure_channel, unreachable
from stackd.base.errors import Unavailable

CONNECT_SECONDS = 3.0
"""Connection timeout before an agent tries the next manager. It is longer than any TLS handshake, and shorter than the time
after which a silent node is marked down.
"""

RESPONSE_TIMEOUT_SECONDS = 30.0
"""Timeout for a manager's response, or for the next message of a stream."""


class NodeStream:
    """An agent's message stream to a manager, which closes its gRPC channel when the stream is closed."""

    def __init__(self, channel: grpc.aio.Channel, stream: ClientStream) -> None:
        self._channel = channel
        self._stream = stream

    async def receive(self) -> FromManager:
        return await self._stream.receive()

    async def send(self, message: FromAgent) -> None:
        await self._stream.send(message)

    async def close(self) -> None:
        await self._stream.close()
        await self._channel.close()


async def open_node_stream(address: str, material: TlsMaterial) -> NodeStream:
    """Open a stream to the dispatcher of the manager at `address`. Raises Unavailable("api.manager.unreachable")."""
    channel = secure_channel(address, material)
    try:
        async with asyncio.timeout(CONNECT_SECONDS):
            return NodeStream(channel, await open_session(channel))
    except TimeoutError:
        await channel.close()
        raise Unavailable("api.manager.unreachable", f"the manager at {address} is not responding") from None
    except BaseException:
        await channel.close()
        raise


async def call_manager[Q, A](address: str, material: TlsMaterial, method: Unary[Q, A], request: Q) -> A:
    """Call a unary method on the manager at `address`, which forwards it to the leader if necessary. Raises the manager's
    StackdError, or Unavailable("api.manager.unreachable").
    """
    async with secure_channel(address, material) as channel:
        try:
            payload = await channel.unary_unary(method.path)(codec.encode(request), timeout=RESPONSE_TIMEOUT_SECONDS)
        except grpc.aio.AioRpcError as exc:
            raise codec.error_in(exc.trailing_metadata()) or unreachable(address, exc) from exc
    response: A = codec.decode(payload, method.response)
    return response


async def stream[Q, A](address: str, material: TlsMaterial, method: Streaming[Q, A], request: Q) -> AsyncGenerator[A]:
    """Call a streaming method on the manager at `address` and yield its responses. Raises the manager's StackdError, or
    Unavailable.
    """
    async with secure_channel(address, material) as channel:
        call = channel.unary_stream(method.path)(codec.encode(request))
        try:
            async with asyncio.timeout(CONNECT_SECONDS):
                await call.wait_for_connection()
            while True:
                async with asyncio.timeout(RESPONSE_TIMEOUT_SECONDS):
                    payload = await call.read()
                if payload is grpc.aio.EOF:
                    break
                yield codec.decode(payload, method.response)
            if await call.code() is not grpc.StatusCode.OK:
                raise codec.error_in(await call.trailing_metadata()) or _broken(address, await call.details())
        except grpc.aio.AioRpcError as exc:
            raise codec.error_in(exc.trailing_metadata()) or unreachable(address, exc) from exc
        except TimeoutError:
            raise _broken(address, "timed out") from None
        finally:
            call.cancel()


def _broken(address: str, reason: str) -> Unavailable:
    return Unavailable("api.manager.unreachable", f"the manager at {address} stopped responding: {reason}")
