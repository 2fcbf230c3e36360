"""Network addresses of Raft members: parsing, listening, and non-blocking DNS resolution."""

from __future__ import annotations

import ipaddress
import socket
from collections import deque
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from stackd.base.errors import StackdError

_BACKLOG = 64
_RESOLVING_THREADS = 4
"""Maximum concurrent DNS lookups. One lookup that hangs blocks only a quarter of the pool."""


@dataclass(frozen=True, slots=True)
class Address:
    """A resolved TCP address."""

    family: int
    host: str
    port: int

    def start_connect(self) -> socket.socket:
        """Start a non-blocking connect to this address and return the socket. Raises OSError."""
        raw = socket.socket(self.family, socket.SOCK_STREAM)
        try:
            raw.setblocking(False)
            raw.connect((self.host, self.port))
        except BlockingIOError:
            pass  # expected: the socket becomes writable when the connect completes
        except BaseException:
            raw.close()
            raise
        return raw


def listen(host: str, port: int) -> socket.socket:
    """Return a listening TCP socket; port 0 picks a free port. Raises StackdError("raft.address.unusable")."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    listener = socket.socket(family, socket.SOCK_STREAM)
    try:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.bind((host, port))
        listener.listen(_BACKLOG)
    except OSError as exc:
        listener.close()
        message = f"cannot listen on {host}:{port}: {exc.strerror}"
        raise StackdError("raft.address.unusable", message, hint="choose an address of this host that is not in use") from exc
    return listener


def parse_ip_address(address: str) -> Address | None:
    """Parse an IP address and port, such as "10.0.0.1:4242" or "[fd00::1]:4242".

    Return None if the host is a DNS name. Raises ValueError if the port is missing.
    """
    host, port = _split_host_port(address)
    try:
        version = ipaddress.ip_address(host).version
    except ValueError:
        return None
    return Address(socket.AF_INET if version == 4 else socket.AF_INET6, host, port)


class Resolver:
    """Resolves host names in a thread pool. `on_done` is called from a pool thread when a result is ready."""

    def __init__(self, on_done: Callable[[], None]) -> None:
        self._on_done = on_done
        self._threads = ThreadPoolExecutor(_RESOLVING_THREADS, "raft-resolve")
        self._pending: set[str] = set()
        self._done: deque[tuple[str, list[Address]]] = deque()

    def start_lookup(self, address: str) -> None:
        """Start resolving the host of "host:port", unless that lookup is already in progress."""
        if address not in self._pending:
            self._pending.add(address)
            self._threads.submit(self._resolve, address)

    def take_results(self) -> dict[str, list[Address]]:
        """Return the lookups completed since the last call. A name that failed to resolve has an empty list."""
        found = {}
        while self._done:
            address, addresses = self._done.popleft()
            self._pending.discard(address)
            found[address] = addresses
        return found

    def close(self) -> None:
        """Shut down the thread pool without waiting for lookups in progress."""
        self._threads.shutdown(wait=False, cancel_futures=True)

    def _resolve(self, address: str) -> None:
        host, port = _split_host_port(address)
        try:
            infos = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
            found = [Address(int(family), str(sockaddr[0]), port) for family, _, _, _, sockaddr in infos]
        except OSError, UnicodeError:
            found = []
        self._done.append((address, found))
        self._on_done()


def _split_host_port(address: str) -> tuple[str, int]:
    host, _, port = address.rpartition(":")
    if not host or not port.isdigit():
        raise ValueError(f"{address!r} is not HOST:PORT")
    return host.removeprefix("[").removesuffix("]"), int(port)
