"""The gRPC server in front of a node's RPC router (`api.rpc.router`).

A StackdError is sent to the client unchanged. Any other exception is logged in full, and the client sees only `api.internal`.
On the Unix socket, the file mode provides authentication: only the owner and root can connect.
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
from stackd.api.rpc.router import RpcRouter
from stackd.api.transport.addresses import ManagerAddress
from stackd.api.transport.client_version import check_client
from stackd.base.errors import NotFound, Refused, StackdError, Unavailable

log = logging.getLogger(__name__)

SOCKET_MODE = 0o600
SOCKET_PATH_BYTES = 107
"""Maximum length of a Unix socket path, excluding the terminating NUL (unix(7))."""

STOP_SECONDS = 1.0
"""Grace period for running calls when the server stops. A followed log would otherwise never end."""

CALLS_LIMIT = 256
"""Maximum number of concurrent calls. Each client that follows logs or events holds one."""

STREAMS_LIMIT = 192
"""Maximum number of concurrent streaming RPCs on the Unix socket. The rest of its capacity is reserved, so that `stackd status`
and `stackd down` always work.
"""

OPTIONS = (
    ("grpc.max_receive_message_length", codec.MAX_MESSAGE_BYTES),
    ("grpc.max_send_message_length", codec.MAX_MESSAGE_BYTES),
    ("grpc.so_reuseport", 0),
)

_INTERNAL = Failure(kind="error", code="api.internal", message="internal error; see the daemon's log for details")

RouterLookup = Callable[[AnyMethod], RpcRouter]
"""Function that returns the RPC router that currently serves a method. Raises Unavailable if there is none."""


@asynccontextmanager
async def serve_unix(
    path: Path, methods: Iterable[AnyMethod], calls_for: RouterLookup, caller_of: Callable[[int], Caller]
) -> AsyncIterator[None]:
    """Serve on a Unix socket for the duration of the block. `caller_of` maps the socket owner's user ID to a caller.

    A stale socket file is replaced. Raises Refused with api.socket.in_use if a daemon is listening there,
    api.socket.not_a_socket if the path is another kind of file, api.socket.path_too_long, or api.socket.unusable.
    """
    _prepare_socket_path(path)
    caller = caller_of(os.geteuid())
    server = grpc.aio.server(options=OPTIONS, maximum_concurrent_rpcs=CALLS_LIMIT)
    server.add_generic_rpc_handlers(grpc_handlers(methods, calls_for, lambda _context: caller, _stream_limiter()))
    _bind(server, path)
    await server.start()
    try:
        yield
    finally:
        await server.stop(STOP_SECONDS)
        path.unlink(missing_ok=True)


def grpc_handlers(
    methods: Iterable[AnyMethod],
    calls_for: RouterLookup,
    caller_of: Callable[[Any], Caller],
    room: Callable[[AnyMethod], AbstractContextManager[None]] = lambda _method: nullcontext(),
    managers: Callable[[], Iterable[ManagerAddress]] = tuple,
) -> tuple[Any, ...]:
    """Return generic gRPC handlers for these methods. `caller_of` authenticates the caller from the gRPC context, or raises.
    Each streaming call runs inside the context manager that `room` returns, which can limit their number. Unary responses
    name the `managers`, which keeps contexts up to date.
    """
    services: dict[str, dict[str, Any]] = {}
    for method in methods:
        services.setdefault(method.service, {})[method.name] = _rpc(method, calls_for, caller_of, room, managers)
    return tuple(grpc.method_handlers_generic_handler(f"stackd.v1.{name}", rpcs) for name, rpcs in services.items())


def _stream_limiter() -> Callable[[AnyMethod], AbstractContextManager[None]]:
    """Return a limiter that allows at most STREAMS_LIMIT open streaming RPCs, and raises Refused("api.streams.too_many") beyond
    that. Methods that concern only this daemon, such as stopping it, are never rejected.
    """
    open_streams = 0

    @contextmanager
    def room(method: AnyMethod) -> Iterator[None]:
        nonlocal open_streams
        if open_streams >= STREAMS_LIMIT and not method.local:
            hint = "stop some commands that follow logs or events, or that wait for a rollout"
            raise Refused(
                "api.streams.too_many", f"too many open streams on this socket (the limit is {STREAMS_LIMIT})", hint=hint
            )
        open_streams += 1
        try:
            yield
        finally:
            open_streams -= 1

    return room


def _rpc(
    method: AnyMethod,
    calls_for: RouterLookup,
    caller_of: Callable[[Any], Caller],
    room: Callable[[AnyMethod], AbstractContextManager[None]],
    managers: Callable[[], Iterable[ManagerAddress]],
) -> Any:
    def checked_caller(context: Any) -> Caller:
        caller = caller_of(context)
        check_client(context.invocation_metadata(), method)
        return caller

    async def unary(payload: bytes, context: Any) -> bytes:
        try:
            response = await calls_for(method).answer(method, payload, lambda: checked_caller(context))
            if addresses := " ".join(map(str, managers())):
                context.set_trailing_metadata(((codec.MANAGERS_KEY, addresses.encode()),))
            return response
        except Exception as exc:
            failure = _failure(method, exc)
        await _abort(context, failure)
        raise AssertionError("abort() did not raise")

    async def stream(payload: bytes, context: Any) -> AsyncIterator[bytes]:
        try:
            with ExitStack() as held:

                def caller() -> Caller:
                    held.enter_context(room(method))
                    return checked_caller(context)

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
    """Return the gRPC status and the `Failure` to send for an exception. Log the exception if it is unexpected."""
    if not isinstance(exc, StackdError):
        log.error("unexpected error in RPC handler: method=%s", method.name, exc_info=exc)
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


def _prepare_socket_path(path: Path) -> None:
    """Check that a socket can be created at `path`, and remove a stale one."""
    if len(os.fsencode(path)) > SOCKET_PATH_BYTES:
        raise Refused(
            "api.socket.path_too_long",
            f"the socket path is longer than {SOCKET_PATH_BYTES} bytes: {path}",
            hint="choose a data directory with a shorter path",
        )
    try:
        mode = path.lstat().st_mode
    except FileNotFoundError:
        return
    if not stat.S_ISSOCK(mode):
        raise Refused("api.socket.not_a_socket", f"{path} already exists and is not a socket")
    if _is_served(path):
        raise Refused("api.socket.in_use", f"a daemon is already listening on {path}")
    path.unlink()


def _is_served(path: Path) -> bool:
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.settimeout(1.0)
        try:
            probe.connect(os.fspath(path))
        except ConnectionRefusedError, FileNotFoundError:
            return False
        except OSError:
            return True  # a process is listening, but is too busy to accept
        return True


def _bind(server: Any, path: Path) -> None:
    """Bind the socket with its final mode from the start, so that other users can't open it even briefly."""
    before = os.umask(0o777 & ~SOCKET_MODE)
    try:
        server.add_insecure_port(f"unix:{path}")
    except RuntimeError as exc:
        raise Refused("api.socket.unusable", f"cannot listen on {path}: {exc}") from exc
    finally:
        os.umask(before)
