"""Sends the request of `x-stackd.ready` to one task, from inside its network namespace, so that no other can answer."""

from __future__ import annotations

import asyncio
import os
import socket
import ssl
from collections.abc import Sequence
from contextlib import suppress

from msgspec.structs import replace

from stackd.agent.executor.base import Controller, TaskHandle
from stackd.engine.state.routes.listening import describe_missing, misplaced_sockets, reachable_ports
from stackd.engine.state.values.ready_checks import ReadyAnswer, ReadyRequest
from stackd.http.status_request import get_http2_status, get_status
from stackd.net.kernel.namespaces import inside

TIMEOUT_SECONDS = 30.0

BODY_SECONDS, BODY_BYTES = 0.5, 1024 * 1024
"""Limits of reading the unused body. Servers log an error for a client that leaves in the middle of it."""

_LOOPBACK = "127.0.0.1"


async def ask(controller: Controller, handle: TaskHandle, request: ReadyRequest, addresses: Sequence[str]) -> ReadyAnswer:
    """Return a task's answer, or the reason why there is none. `addresses` are the task's own, of IPv4."""
    answer = ReadyAnswer(path=request.path, asked_at=request.asked_at)
    port = request.port or handle.image_port
    if not port:
        return replace(answer, error="neither its route nor its image names a port", is_unasked=True)
    bound_port = controller.bound_port(handle.pid, port)
    if bound_port is None:  # it may just have exited, so this must not let it pass
        return replace(answer, error="its node cannot see its process")
    sockets = controller.listeners(handle.pid) or ()
    if misplaced_sockets(sockets, [port]) and port not in reachable_ports(sockets):
        return replace(answer, error=describe_missing(sockets, [port]))
    listening = {listener.address for listener in sockets if listener.port == port}
    try:
        with _open_socket(handle.pid) as connection:
            address = _bind_own_address(connection, sorted(addresses, key=lambda address: address not in listening))
            async with asyncio.timeout(TIMEOUT_SECONDS):
                await asyncio.get_running_loop().sock_connect(connection, (address, bound_port))
                return replace(answer, status=await _exchange(connection, request, address))
    except PermissionError:
        return replace(answer, error="stackd needs root to enter the task's network", is_unasked=True)
    except TimeoutError:
        return replace(answer, error=f"no response within {TIMEOUT_SECONDS:g} s")
    except ConnectionRefusedError:
        return replace(answer, error=f"port {port} refuses connections")
    except OSError as error:
        return replace(answer, error=error.strerror or str(error))


def _open_socket(pid: int) -> socket.socket:
    def create() -> socket.socket:
        return socket.socket(socket.AF_INET, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)

    namespace = f"/proc/{pid}/ns/net"
    if os.path.samefile(namespace, "/proc/thread-self/ns/net"):
        return create()
    return inside(namespace, create)


def _bind_own_address(connection: socket.socket, addresses: Sequence[str]) -> str:
    """Return the first address that the socket's namespace has. Servers trust the loopback address more than the proxy's."""
    for address in addresses:
        with suppress(OSError):
            connection.bind((address, 0))
            return address
    return _LOOPBACK


async def _exchange(connection: socket.socket, request: ReadyRequest, client: str) -> int:
    headers = {
        "Host": request.host,
        "User-Agent": "stackd-ready",
        "Accept": "*/*",
        "X-Forwarded-For": client,
        "X-Real-IP": client,
        "X-Forwarded-Proto": request.scheme,
        "X-Forwarded-Host": request.host,
        "X-Forwarded-Port": "443" if request.scheme == "https" else "80",
    }
    reader, writer = await asyncio.open_connection(sock=connection.dup())  # the transport closes its own descriptor later
    try:
        if request.uses_tls:
            await writer.start_tls(_tls_context(request), server_hostname=request.host)
        if request.uses_http2:
            return await get_http2_status(reader, writer, request.path, headers)
        status = await get_status(reader, writer, request.path, headers)
        with suppress(OSError, EOFError):
            async with asyncio.timeout(BODY_SECONDS):
                await reader.readexactly(BODY_BYTES)
        return status
    finally:
        writer.transport.abort()


def _tls_context(request: ReadyRequest) -> ssl.SSLContext:
    """Accept any certificate, because the connection never leaves the task."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.set_alpn_protocols(["h2" if request.uses_http2 else "http/1.1"])
    return context
