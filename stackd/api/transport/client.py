"""The client of the daemon's services for the command line: blocking calls over a unix socket, or to a manager from afar.

A call is made by its definition: `client.call(SCALE, request)`. Errors come back as the StackdError that the daemon raised; a
daemon that isn't there is `Unavailable("api.no_daemon")`. Synchronous on purpose: a command makes one or two calls and must
start quickly.
"""

from __future__ import annotations

import functools
import os
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Generic, TypeVar

import grpc

from stackd.api.rpc import codec
from stackd.api.rpc.method import A, Q, Streaming, Unary
from stackd.api.transport.addresses import ManagerAddress
from stackd.base.errors import StackdError, Unavailable

if TYPE_CHECKING:
    from stackd.api.transport.mtls import TlsMaterial

OPTIONS = (
    ("grpc.max_receive_message_length", codec.MAX_MESSAGE_BYTES),
    ("grpc.max_send_message_length", codec.MAX_MESSAGE_BYTES),
    ("grpc.enable_retries", 0),
    ("grpc.enable_http_proxy", 0),
    ("grpc.use_local_subchannel_pool", 1),  # a new connection begins anew, and doesn't rest for the failures of the one before
)

UNIX = "unix://"
TCP = "tcp://"

T = TypeVar("T")


class Incoming(Generic[T]):
    """What the daemon streams, item by item. `close` may be called from another thread: it ends the call, and with it the
    iteration, also one that is waiting for the next item."""

    def __init__(self, call: Any, item: type[T], error_of: Callable[[Any], StackdError]) -> None:
        self._call = call
        self._item = item
        self._error_of = error_of
        self._closed = False

    def __iter__(self) -> Incoming[T]:
        return self

    def __next__(self) -> T:
        try:
            payload = next(self._call)
        except grpc.RpcError as exc:
            if self._closed:
                raise StopIteration from None
            raise self._error_of(exc) from None
        item: T = codec.decode(payload, self._item)
        return item

    def close(self) -> None:
        self._closed = True
        self._call.cancel()


def hush_grpc() -> None:
    """Keep gRPC's own remarks off a person's terminal: it makes one at every attempt to connect. Call it before this process
    first uses gRPC; who has set the variable wants them."""
    os.environ.setdefault("GRPC_VERBOSITY", "ERROR")


def _connection(hosts: tuple[str, ...], material: TlsMaterial | None) -> tuple[Any, str, str]:
    """The channel, what errors call the other end, and what they say to do when it doesn't answer."""
    if len(hosts) == 1 and hosts[0].startswith(UNIX):
        path = hosts[0].removeprefix(UNIX)
        return (
            grpc.insecure_channel(f"unix:{path}", options=OPTIONS),
            path,
            "start one with `stackd up DIR` or `stackd daemon`",
        )
    if bad := [host for host in hosts if not host.startswith(TCP)]:
        hint = "use unix:///path/to/stackd.sock or tcp://HOST:PORT"
        raise StackdError("api.host.bad", f"{bad[0]} is not an address of a daemon", hint=hint)
    if material is None:
        why = f"reaching {hosts[0]} takes a certificate"
        raise StackdError("api.host.no_certificate", why, hint="`stackd cluster ca user` issues one; give it with --context")
    from stackd.api.transport.remote_channel import open_channel

    channel, where = open_channel([str(ManagerAddress.parse(host.removeprefix(TCP))) for host in hosts], material)
    return channel, where, "try again: another manager may answer"


class Client:
    """A connection to this machine's daemon (`unix:///path/stackd.sock`), or, with a certificate, to the first of several
    managers (`tcp://HOST[:PORT]`) that answers; a context manager."""

    def __init__(self, *hosts: str, material: TlsMaterial | None = None, timeout_seconds: float | None = None) -> None:
        """Raises StackdError with api.host.bad, api.host.no_certificate or api.address.bad; Unavailable
        ("api.manager.unreachable")."""
        hush_grpc()
        self._timeout_seconds = timeout_seconds
        self._connect = functools.partial(_connection, hosts, material)
        self._channel, self._where, self._hint = self._connect()
        self._is_lost = False

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.close()

    def close(self) -> None:
        """End the connection, and every stream that is still open on it."""
        self._channel.close()

    def call(self, method: Unary[Q, A], request: Q) -> A:
        """What the daemon answers. Raises the StackdError that it says."""
        call = self._live_channel().unary_unary(method.path)
        seconds = self._timeout_seconds or method.timeout_seconds
        try:
            payload = call(codec.encode(request), timeout=seconds)
        except grpc.RpcError as exc:
            if exc.code() is grpc.StatusCode.DEADLINE_EXCEEDED:
                raise Unavailable("api.timeout", f"the daemon did not answer within {seconds:g} s") from None
            raise self._error(exc) from None
        answer: A = codec.decode(payload, method.response)
        return answer

    def stream(self, method: Streaming[Q, A], request: Q) -> Incoming[A]:
        """The same for a call with many answers."""
        call = self._live_channel().unary_stream(method.path)(codec.encode(request))
        return Incoming(call, method.response, self._error)

    def _live_channel(self) -> Any:
        """The connection; after it was lost a new one, to another manager perhaps."""
        if self._is_lost:
            self._channel.close()
            self._channel, self._where, self._hint = self._connect()
            self._is_lost = False
        return self._channel

    def _error(self, exc: Any) -> StackdError:
        """What went wrong: the daemon's own word if it said one, else what became of the connection."""
        if (said := codec.error_in(exc.trailing_metadata())) is not None:
            return said
        match exc.code():
            case grpc.StatusCode.UNAVAILABLE:
                self._is_lost = True
                return Unavailable("api.no_daemon", f"no daemon answers on {self._where}", hint=self._hint)
            case grpc.StatusCode.RESOURCE_EXHAUSTED if "Concurrent RPC limit" in (exc.details() or ""):
                return Unavailable("manager.overloaded", "the daemon has too many calls open", hint="try again in a moment")
            case grpc.StatusCode.RESOURCE_EXHAUSTED:
                return StackdError("api.message.too_large", f"the daemon's transport refused the call: {exc.details()}")
            case grpc.StatusCode.UNIMPLEMENTED:
                return StackdError("api.method.unknown", "the daemon does not know this call: it is older than this command")
            case code:
                return StackdError("api.call.failed", f"the call failed: {code.name.lower()}: {exc.details()}")
