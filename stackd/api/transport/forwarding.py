"""Forwarding of calls from a follower to the leader, on behalf of the caller.

The request is forwarded unchanged, with the caller in the metadata. Only a peer with a manager certificate may name a caller
(`forwarded_caller`). A call is never forwarded twice, so managers that disagree about the leader return an error instead of
looping.

A custom protocol instead of gRPC would save half a millisecond on a small call and nothing on a large response, which isn't
worth a fourth port.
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
"""Metadata key for the original caller of a forwarded call."""

_LIMITED = b"\xc1"
"""Prefix of an encoded caller who is limited to some stacks. It is invalid MessagePack, so the call is refused by any leader
that would ignore the limit.
"""

FORWARD_SECONDS = 60.0
"""Timeout of a forwarded unary call. Streams have no timeout."""

_NOT_SENT = "failed to connect"
"""Prefix of gRPC's error when no connection was made, which means that the leader never received the call."""

_decode_caller = decoder(Caller).decode


def by_certificate(identify: Callable[[Peer, Caller | None], Caller]) -> Callable[[Any], Caller]:
    """Return a function that identifies the caller of a gRPC request by its mTLS client certificate, and logs rejections.
    `identify` receives the TLS peer and, if another manager forwarded the call, the original caller.
    """

    def caller_of(context: Any) -> Caller:
        peer = peer_of(context)
        try:
            return identify(peer, forwarded_caller(context, peer))
        except Refused as refusal:
            log.warning("access denied: who=%s from=%s reason=%s", peer.presented.name, peer.address, refusal.message)
            raise

    return caller_of


def forwarded_caller(context: Any, peer: Peer) -> Caller | None:
    """Return the original caller of a forwarded call, or None if `peer` calls on its own behalf. Raises
    Refused("api.caller.forged") if `peer` names a caller but isn't a manager.
    """
    named = [value for key, value in context.invocation_metadata() or () if key == CALLER_KEY]
    if not named:
        return None
    name = peer.presented.name
    if not peer.is_manager:
        raise Refused("api.caller.forged", f"{name} is not a manager and cannot forward calls for another caller")
    try:
        caller: Caller = _decode_caller(named[-1].removeprefix(_LIMITED))
    except msgspec.DecodeError as exc:
        raise Refused("api.caller.forged", f"{name} forwarded a call with a malformed caller identity") from exc
    return caller


class LeaderForwarder:
    """A follower's client that forwards RPC calls to the Raft leader over `channel`, with the original caller's identity in the
    metadata.
    """

    def __init__(self, channel: grpc.aio.Channel) -> None:
        self._channel = channel

    async def call(self, method: AnyMethod, payload: bytes, caller: Caller) -> bytes:
        """Forward a unary call. Raises the leader's error, or Unavailable("manager.leader_lost")."""
        call = self._channel.unary_unary(method.path)
        try:
            response: bytes = await call(payload, timeout=FORWARD_SECONDS, metadata=_metadata(caller))
        except grpc.aio.AioRpcError as exc:
            raise _error(exc) from exc
        return response

    async def stream(self, method: AnyMethod, payload: bytes, caller: Caller) -> AsyncGenerator[bytes]:
        """Forward a streaming call to the leader. Raises the leader's error, or Unavailable("manager.leader_lost")."""
        call = self._channel.unary_stream(method.path)(payload, metadata=_metadata(caller))
        try:
            async for item in call:
                yield item
        except grpc.aio.AioRpcError as exc:
            raise _error(exc) from exc
        finally:
            call.cancel()

    async def close(self, seconds: float | None = None) -> None:
        """Close the channel, giving running calls up to `seconds` to finish."""
        await self._channel.close(seconds)


def _metadata(caller: Caller) -> tuple[tuple[str, bytes], ...]:
    return ((CALLER_KEY, (b"" if caller.limit is None else _LIMITED) + encode(caller)),)


def _error(exc: grpc.aio.AioRpcError) -> StackdError:
    if (remote_error := codec.error_in(exc.trailing_metadata())) is not None:
        return remote_error
    if exc.code() is grpc.StatusCode.UNIMPLEMENTED:
        return StackdError("api.method.unknown", "the leader does not support this call: it runs an older stackd")
    reason = exc.details() or exc.code().name.lower()
    if reason.startswith(_NOT_SENT):
        return Unavailable("manager.no_leader", f"cannot reach the leader: {reason}", hint="try again in a moment")
    return Unavailable(
        "manager.leader_lost",
        f"the leader did not respond: {reason}",
        hint="check whether the command took effect, then try again",
    )
