"""Nodes as callers of managers: the stream of an agent, and single questions that a node asks in its own name.

Each has a connection of its own, made with the certificate that the node has at that moment; so a certificate that was renewed
is used from the next call on, and what is under way goes on with the one before. Which manager to ask is for the caller.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator

import grpc
import grpc.aio

from stackd.api.agent.messages import FromAgent, FromManager
from stackd.api.rpc import codec
from stackd.api.rpc.method import A, Q, Streaming, Unary
from stackd.api.transport.agent_stream import ClientStream, open_session
from stackd.api.transport.mtls import TlsMaterial, secure_channel, unreachable
from stackd.base.errors import Unavailable

CONNECT_SECONDS = 3.0
"""How long an agent tries one manager before it goes on to the next: longer than any handshake, shorter than anyone's grace."""

ASK_SECONDS = 30.0
"""How long a manager may take for an answer, or for the next of many."""


class NodeStream:
    """An agent's stream with the connection that it is alone on."""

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
    """A stream to the dispatcher of the manager at `address`. Raises Unavailable("api.manager.unreachable")."""
    channel = secure_channel(address, material)
    try:
        async with asyncio.timeout(CONNECT_SECONDS):
            return NodeStream(channel, await open_session(channel))
    except TimeoutError:
        await channel.close()
        raise Unavailable("api.manager.unreachable", f"the manager at {address} does not answer") from None
    except BaseException:
        await channel.close()
        raise


async def ask(address: str, material: TlsMaterial, method: Unary[Q, A], request: Q) -> A:
    """What the manager at `address` answers, wherever the leader is. Raises the StackdError that it says, or
    Unavailable("api.manager.unreachable")."""
    async with secure_channel(address, material) as channel:
        try:
            payload = await channel.unary_unary(method.path)(codec.encode(request), timeout=ASK_SECONDS)
        except grpc.aio.AioRpcError as exc:
            raise codec.error_in(exc.trailing_metadata()) or unreachable(address, exc) from exc
    answer: A = codec.decode(payload, method.response)
    return answer


async def stream(address: str, material: TlsMaterial, method: Streaming[Q, A], request: Q) -> AsyncGenerator[A]:
    """The same for a call with many answers."""
    async with secure_channel(address, material) as channel:
        call = channel.unary_stream(method.path)(codec.encode(request))
        try:
            async with asyncio.timeout(CONNECT_SECONDS):
                await call.wait_for_connection()
            while True:
                async with asyncio.timeout(ASK_SECONDS):
                    payload = await call.read()
                if payload is grpc.aio.EOF:
                    break
                yield codec.decode(payload, method.response)
            if await call.code() is not grpc.StatusCode.OK:
                raise codec.error_in(await call.trailing_metadata()) or _broken(address, await call.details())
        except grpc.aio.AioRpcError as exc:
            raise codec.error_in(exc.trailing_metadata()) or unreachable(address, exc) from exc
        except TimeoutError:
            raise _broken(address, "it doesn't answer") from None
        finally:
            call.cancel()


def _broken(address: str, why: str) -> Unavailable:
    return Unavailable("api.manager.unreachable", f"the manager at {address} has stopped answering: {why}")
