"""Finds the proxy's sessions that wait for a task that has ended (design/routes).

A task's network can vanish before its connections are closed. Their clients would then wait for the proxy's timeout.

HAProxy's `shutdown sessions` would make an HTTP/2 client repeat a POST, and `on-marked-down` would cut the requests of a server
that has only closed its listener.
"""

from __future__ import annotations

from collections.abc import Iterable, Set
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import NamedTuple, Protocol

from stackd.base.ids import TaskId

Peer = tuple[IPv4Address | IPv6Address, int]


class Connection(Protocol):
    """The kernel's record of one of the proxy's TCP connections."""

    @property
    def port(self) -> int: ...

    @property
    def peer(self) -> Peer: ...

    @property
    def is_established(self) -> bool: ...

    @property
    def unread_bytes(self) -> int: ...


class BusyServer(NamedTuple):
    """A draining HAProxy server that still has sessions. `address` is its `HOST:PORT`."""

    backend: str
    name: str
    address: str

    @property
    def task(self) -> TaskId:
        return TaskId(self.name.partition(".")[0])

    @property
    def peer(self) -> Peer:
        host, _, port = self.address.rpartition(":")
        return ip_address(host.strip("[]")), int(port)


class Hang(NamedTuple):
    """The time at which a server's sessions were found hung, and their ports. Later ones may be to a successor."""

    since: float
    ports: Set[int]


def has_ended(server: BusyServer, known_tasks: Set[TaskId]) -> bool:
    """Return True if a server stands for a task that has left its network. The proxy's own servers have no port."""
    return server.address.rpartition(":")[2].isdecimal() and server.task not in known_tasks


def hung_ports(server: BusyServer, connections: Iterable[Connection]) -> set[int]:
    """Return the local ports on which the proxy awaits data from an ended task, unless a slow client still has some to read."""
    own = [connection for connection in connections if connection.peer == server.peer]
    if any(connection.unread_bytes for connection in own):
        return set()
    return {connection.port for connection in own if connection.is_established}
