"""The listening sockets of the userspace proxy for published ports: binding, starting and stopping to listen, and accepting
clients.
"""

from __future__ import annotations

import errno
import resource
import socket
import time

from stackd.net.relay.streams import RESET

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator

    from stackd.net.relay.loop import EpollLoop

FILES = 20_000
"""Maximum number of sockets in a port-forwarding relay process. A TCP connection uses two, and a UDP client one."""

_SPARE_FILES = 64
"""Number of file descriptors that the port-forwarding relay reserves for uses other than client connections."""

_BACKLOG = 4096
_ACCEPT_AT_ONCE = 64

_KEEPALIVE = ((socket.TCP_KEEPIDLE, 60), (socket.TCP_KEEPINTVL, 15), (socket.TCP_KEEPCNT, 5))
"""TCP keepalive settings for client connections: idle seconds, interval and probe count. The port-forwarding proxy must detect
dead clients itself, because tasks only see their connection to the proxy.
"""


def bind_addresses(host_ip: str) -> tuple[tuple[int, str], ...]:
    """Return the (family, address) pairs to bind for `host_ip`. "" means all IPv4 and IPv6 addresses."""
    if not host_ip:
        return ((socket.AF_INET, "0.0.0.0"), (socket.AF_INET6, "::"))
    return ((socket.AF_INET6 if ":" in host_ip else socket.AF_INET, host_ip),)


def bind_port(family: int, protocol: str, address: str, port: int, *, optional: bool) -> socket.socket | None:
    """Bind a socket exclusively to a port. Return None if it is `optional` and the host has no IPv6. Raises OSError."""
    try:
        listener = socket.socket(family, socket.SOCK_STREAM if protocol == "tcp" else socket.SOCK_DGRAM)
    except OSError as error:
        if optional and error.errno == errno.EAFNOSUPPORT:
            return None
        raise
    try:
        listener.setblocking(False)
        if family == socket.AF_INET6:
            listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        if protocol == "tcp":
            _set_reuse_address(listener, True)
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)  # accepted connections inherit this
            for option, value in _KEEPALIVE:
                listener.setsockopt(socket.IPPROTO_TCP, option, value)
        listener.bind((address, port))
        if protocol == "tcp":
            listener.listen(0)  # a socket that has listened keeps its port after shutdown
            stop_listening(listener)
    except OSError as error:
        listener.close()
        if optional and family == socket.AF_INET6 and error.errno == errno.EADDRNOTAVAIL:
            return None
        raise
    return listener


def start_listening(listener: socket.socket) -> None:
    """Start listening for TCP clients."""
    _set_reuse_address(listener, True)
    listener.listen(_BACKLOG)


def stop_listening(listener: socket.socket) -> None:
    """Make a TCP socket refuse new clients while it stays bound to its port, so that no other socket can take the port, even
    with SO_REUSEADDR.
    """
    _set_reuse_address(listener, False)
    listener.shutdown(socket.SHUT_RDWR)


def _set_reuse_address(listener: socket.socket, enabled: bool) -> None:
    """Set SO_REUSEADDR, which shares the port with non-listening sockets such as those in TIME_WAIT."""
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, int(enabled))


def accept_clients(listener: socket.socket, loop: EpollLoop) -> Iterator[socket.socket]:
    """Accept and yield the TCP clients that wait on `listener`. Each counts as two file descriptors against the proxy's limit,
    one for the client and one for the task; clients beyond the limit are reset.
    """
    for _ in range(_ACCEPT_AT_ONCE):
        try:
            client, _ = listener.accept()
        except BlockingIOError:
            return
        except ConnectionAbortedError:
            continue
        except OSError:
            time.sleep(0.01)  # the system is out of descriptors or memory; the client stays queued
            return
        if loop.files_left < 2:
            client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET)
            client.close()
            continue
        loop.files_left -= 2
        yield client


def raise_file_limit() -> int:
    """Raise RLIMIT_NOFILE as far as needed and allowed. Return the number of sockets that this port-forwarding proxy process
    may open.
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = FILES + _SPARE_FILES
    if soft != resource.RLIM_INFINITY and soft < wanted:
        soft = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
    return FILES if soft == resource.RLIM_INFINITY else min(FILES, soft - _SPARE_FILES)
