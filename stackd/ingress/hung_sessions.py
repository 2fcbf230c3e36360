"""Finds the proxy's sessions that wait for a task that has ended (design/019).

A task's network can vanish before its connections are closed. Their clients would then wait for the proxy's timeout.
"""

from __future__ import annotations

from collections.abc import Iterable, Set
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import NamedTuple, Protocol

from stackd.base.ids import TaskId


class Connection(Protocol):
    """The kernel's record of one of the proxy's TCP connections."""

    @property
    def peer(self) -> tuple[IPv4Address | IPv6Address, int]: ...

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


def has_ended(server: BusyServer, known_tasks: Set[TaskId]) -> bool:
    """Return True if a server stands for a task that has left its network. The proxy's own servers have no port."""
    return server.address.rpartition(":")[2].isdecimal() and server.task not in known_tasks


def is_hung(server: BusyServer, connections: Iterable[Connection]) -> bool:
    """Return True if the proxy awaits data from an ended task, and has none left to pass on to a slow client.

    HAProxy can only close all sessions of a server at once.
    """
    host, _, port = server.address.rpartition(":")
    peer = ip_address(host.strip("[]")), int(port)
    own = [connection for connection in connections if connection.peer == peer]
    if any(connection.unread_bytes for connection in own):
        return False
    return any(connection.is_established for connection in own)
