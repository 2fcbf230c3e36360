"""The calls of a node (`api.rpc.router`) through gRPC's door.

A StackdError travels to the client as it is; any other exception is logged here in full and reaches the client only as
`api.internal`. On a unix socket the file's mode is the authentication: only its owner and root can connect.
"""

from __future__ import annotations

import logging
import os
import socket
import stat
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from contextlib import AbstractContextManager, ExitStack, aclosing, asynccontextmanager, contextmanager, nullcontext
from pathlib import Path
from typing import Any

import grpc
import grpc.aio

from stackd.api.rpc import codec
from stackd.api.rpc.codec import Failure
from stackd.api.rpc.method import AnyMethod, Caller
from stackd.api.rpc.router import Calls
from stackd.base.errors import NotFound, Refused, StackdError, Unavailable

log = logging.getLogger(__name__)

SOCKET_MODE = 0o600
SOCKET_PATH_BYTES = 107
"""What the kernel takes as a unix socket's path (unix(7)), without the closing zero."""

STOP_SECONDS = 1.0
"""How long calls under way may take to end when the server stops; a log that is being followed never would."""

CALLS_LIMIT = 256
"""Calls served at once: each follower of logs or events holds one."""

STREAMS_LIMIT = 192
"""Followers served at once: the rest is kept for commands, so that `status` and `down` work whatever else is open."""

OPTIONS = (
    ("grpc.max_receive_message_length", codec.MAX_MESSAGE_BYTES),
    ("grpc.max_send_message_length", codec.MAX_MESSAGE_BYTES),
    ("grpc.so_reuseport", 0),
)

_INTERNAL = Failure(kind="error", code="api.internal", message="internal error; the daemon's log has the details")

CallsFor = Callable[[AnyMethod], Calls]
"""What answers a method at the moment. Raises Unavailable while nothing does."""


@asynccontextmanager
async def serve_unix(
    path: Path, methods: Iterable[AnyMethod], calls_for: CallsFor, caller_of: Callable[[int], Caller]
) -> AsyncIterator[None]:
    """Serve on a unix socket inside the block. `caller_of` turns a user id into a caller: it is the socket's owner.

    A socket file left by a dead daemon is replaced. Raises Refused with api.socket.in_use if a daemon listens there,
    api.socket.not_a_socket if the file is something else, api.socket.path_too_long, or api.socket.unusable."""
    _make_room(path)
    caller = caller_of(os.geteuid())
    server = grpc.aio.server(options=OPTIONS, maximum_concurrent_rpcs=CALLS_LIMIT)
    server.add_generic_rpc_handlers(grpc_handlers(methods, calls_for, lambda _context: caller, _limited()))
    _bind(server, path)
    await server.start()
    try:
        yield
    finally:
        await server.stop(STOP_SECONDS)
        path.unlink(missing_ok=True)


def grpc_handlers(
    methods: Iterable[AnyMethod],
    calls_for: CallsFor,
    caller_of: Callable[[Any], Caller],
    room: Callable[[AnyMethod], AbstractContextManager[None]] = lambda _method: nullcontext(),
) -> tuple[Any, ...]:
    """These methods as gRPC's generic handlers. `caller_of` says who makes the call with that gRPC context, or refuses; each
    stream lives in `room`."""
    services: dict[str, dict[str, Any]] = {}
    for method in methods:
        services.setdefault(method.service, {})[method.name] = _rpc(method, calls_for, caller_of, room)
    return tuple(grpc.method_handlers_generic_handler(f"stackd.v1.{name}", rpcs) for name, rpcs in services.items())


def _limited() -> Callable[[AnyMethod], AbstractContextManager[None]]:
    """Lets no more than STREAMS_LIMIT streams be open, besides what is about this node alone. Raises
    Refused("api.streams.too_many") for one more."""
    number = 0

    @contextmanager
    def room(method: AnyMethod) -> Iterator[None]:
        nonlocal number
        if number >= STREAMS_LIMIT and not method.local:
            hint = "end commands that follow logs or events, or that wait"
            raise Refused("api.streams.too_many", f"this socket serves no more than {STREAMS_LIMIT} streams", hint=hint)
        number += 1
        try:
            yield
        finally:
            number -= 1

    return room


def _rpc(
    method: AnyMethod,
    calls_for: CallsFor,
    caller_of: Callable[[Any], Caller],
    room: Callable[[AnyMethod], AbstractContextManager[None]],
) -> Any:
    async def unary(payload: bytes, context: Any) -> bytes:
        try:
            return await calls_for(method).answer(method, payload, lambda: caller_of(context))
        except Exception as exc:
            failure = _failure(method, exc)
        await _abort(context, failure)
        raise AssertionError("abort raises")

    async def stream(payload: bytes, context: Any) -> AsyncIterator[bytes]:
        try:
            with ExitStack() as held:

                def caller() -> Caller:
                    held.enter_context(room(method))
                    return caller_of(context)

                async with aclosing(calls_for(method).answer_stream(method, payload, caller)) as items:
                    async for item in items:
                        yield item
            return
        except Exception as exc:
            failure = _failure(method, exc)
        await _abort(context, failure)

    if method.stream:
        return grpc.unary_stream_rpc_method_handler(stream)
    return grpc.unary_unary_rpc_method_handler(unary)


def _failure(method: AnyMethod, exc: Exception) -> tuple[grpc.StatusCode, Failure]:
    """What the client is told."""
    if not isinstance(exc, StackdError):
        log.error("call broke: method=%s", method.name, exc_info=exc)
        return grpc.StatusCode.INTERNAL, _INTERNAL
    return _status_code(exc), codec.failure_of(exc)


def _status_code(error: StackdError) -> grpc.StatusCode:
    match error:
        case Refused():
            return grpc.StatusCode.FAILED_PRECONDITION
        case NotFound():
            return grpc.StatusCode.NOT_FOUND
        case Unavailable():
            return grpc.StatusCode.UNAVAILABLE
        case _:
            return grpc.StatusCode.INVALID_ARGUMENT


async def _abort(context: Any, failure: tuple[grpc.StatusCode, Failure]) -> None:
    code, content = failure
    await context.abort(code, content.code, ((codec.FAILURE_KEY, codec.encode(content)),))


def _make_room(path: Path) -> None:
    """See that a socket can be made at `path`, taking away one that nobody listens on."""
    if len(os.fsencode(path)) > SOCKET_PATH_BYTES:
        raise Refused(
            "api.socket.path_too_long",
            f"the socket's path has more than {SOCKET_PATH_BYTES} bytes: {path}",
            hint="choose a data directory with a shorter path",
        )
    try:
        mode = path.lstat().st_mode
    except FileNotFoundError:
        return
    if not stat.S_ISSOCK(mode):
        raise Refused("api.socket.not_a_socket", f"{path} is in the way: it is not a socket")
    if _is_served(path):
        raise Refused("api.socket.in_use", f"a daemon already listens on {path}")
    path.unlink()


def _is_served(path: Path) -> bool:
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.settimeout(1.0)
        try:
            probe.connect(os.fspath(path))
        except (ConnectionRefusedError, FileNotFoundError):
            return False
        except OSError:
            return True  # somebody is there, too busy to answer
        return True


def _bind(server: Any, path: Path) -> None:
    """Bind with the final mode from the first moment: the file must never be open to others, not even briefly."""
    before = os.umask(0o777 & ~SOCKET_MODE)
    try:
        server.add_insecure_port(f"unix:{path}")
    except RuntimeError as exc:
        raise Refused("api.socket.unusable", f"can't listen on {path}: {exc}") from exc
    finally:
        os.umask(before)
