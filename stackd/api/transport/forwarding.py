"""Calls that reach a manager which doesn't lead: carried on to the one that does, in the caller's name.

What travels is the request as it came, with the caller beside it. Only another manager's certificate may name a caller
(`forwarded_caller`), and a call that was carried once is not carried again: managers that don't agree who leads say so
instead of passing it round.

A protocol of our own in place of gRPC would save half a millisecond of a small call and nothing of a large answer: not worth a
fourth port.
"""

from __future__ import annotations

import logging
from collections.abc import AsyncGenerator, Callable
from typing import Any

import grpc
import grpc.aio
import msgspec

from stackd.api.rpc import codec
from stackd.api.rpc.method import AnyMethod, Caller
from stackd.api.transport.mtls import Peer, peer_of
from stackd.base.errors import Refused, StackdError, Unavailable
from stackd.base.records import decoder, encode

log = logging.getLogger(__name__)

CALLER_KEY = "stackd-caller-bin"
"""Metadata that names whom a manager calls for."""

FORWARD_SECONDS = 60.0
"""How long a call may take on the other manager; streams have no limit."""

_NOT_SENT = "failed to connect"
"""How gRPC begins to say that there was no connection: the leader has heard nothing of the call."""

_decode_caller = decoder(Caller).decode


def by_certificate(identify: Callable[[Peer, Caller | None], Caller]) -> Callable[[Any], Caller]:
    """Who makes the call with this gRPC context on a listener of `serve_tls`. `identify` is told who is at the other end, and
    whom that one calls for."""

    def caller_of(context: Any) -> Caller:
        peer = peer_of(context)
        try:
            return identify(peer, forwarded_caller(context, peer))
        except Refused as refusal:
            log.warning("refused: who=%s from=%s reason=%s", peer.presented.name, peer.address, refusal.message)
            raise

    return caller_of


def forwarded_caller(context: Any, peer: Peer) -> Caller | None:
    """Whom `peer` calls for; None if it speaks for itself. Raises Refused("api.caller.forged") if it isn't a manager."""
    named = [value for key, value in context.invocation_metadata() or () if key == CALLER_KEY]
    if not named:
        return None
    name = peer.presented.name
    if not peer.is_manager:
        raise Refused("api.caller.forged", f"{name} is no manager and can't call for somebody else")
    try:
        caller: Caller = _decode_caller(named[-1])
    except msgspec.DecodeError as exc:
        raise Refused("api.caller.forged", f"{name} names a caller that can't be read") from exc
    return caller


class Forwarding:
    """The manager at the other end of `channel`, asked in the name of callers. Implements `api.rpc.router.Leader`."""

    def __init__(self, channel: grpc.aio.Channel) -> None:
        self._channel = channel

    async def call(self, method: AnyMethod, payload: bytes, caller: Caller) -> bytes:
        """Raises the leader's error, or Unavailable("manager.leader_lost")."""
        call = self._channel.unary_unary(method.path)
        try:
            answer: bytes = await call(payload, timeout=FORWARD_SECONDS, metadata=_metadata(caller))
        except grpc.aio.AioRpcError as exc:
            raise _error(exc) from exc
        return answer

    async def stream(self, method: AnyMethod, payload: bytes, caller: Caller) -> AsyncGenerator[bytes]:
        """Raises the same."""
        call = self._channel.unary_stream(method.path)(payload, metadata=_metadata(caller))
        try:
            async for item in call:
                yield item
        except grpc.aio.AioRpcError as exc:
            raise _error(exc) from exc
        finally:
            call.cancel()

    async def close(self, seconds: float | None = None) -> None:
        """Take no more calls, and end those that are left after a while."""
        await self._channel.close(seconds)


def _metadata(caller: Caller) -> tuple[tuple[str, bytes], ...]:
    return ((CALLER_KEY, encode(caller)),)


def _error(exc: grpc.aio.AioRpcError) -> StackdError:
    if (said := codec.error_in(exc.trailing_metadata())) is not None:
        return said
    why = exc.details() or exc.code().name.lower()
    if why.startswith(_NOT_SENT):
        return Unavailable("manager.no_leader", f"the leader can't be reached: {why}", hint="try again in a moment")
    return Unavailable("manager.leader_lost", f"the leader did not answer: {why}", hint="look at the state, then try again")
