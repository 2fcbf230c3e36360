"""Tracks which tasks hold each published host port, and which of them accept new connections. No I/O.

Tasks in the same group share a port. Before a task stops, it is marked as closed: it keeps its ports and connections, but gets
no new connections. Callers apply this state to nftables or to a userspace proxy.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from stackd.net.ports.rules import HostPort, PortTarget, PublishedPort


@dataclass(slots=True)
class _Holder:
    address: str
    published: tuple[PublishedPort, ...]
    is_open: bool = False


class PortRegistry:
    """In-memory record of the host ports that each task publishes, and of whether the task accepts new connections. Tasks are
    kept in order of registration.
    """

    def __init__(self) -> None:
        self._holders: dict[str, _Holder] = {}

    def register(self, name: str, address: str, published: Sequence[PublishedPort]) -> tuple[PublishedPort, ...]:
        """Record the IP address and published ports of the task `name`. A new task gets no connections until `open` is called.

        Return the ports that it doesn't share with another task; the caller must check that those are free on the host.
        """
        before = self._holders.get(name)
        self._holders[name] = _Holder(address, tuple(published), is_open=before is not None and before.is_open)
        return tuple(port for port in published if not self._is_shared(name, port))

    def set_address(self, name: str, address: str) -> None:
        """Change the IP address to which the published ports of the task `name` are forwarded."""
        if name in self._holders:
            self._holders[name].address = address

    def open(self, name: str) -> tuple[HostPort, ...]:
        """Mark a task as accepting new connections on its published ports. Return the host ports whose forwarding must be
        updated.
        """
        return self._set_open(name, is_open=True)

    def close(self, name: str) -> tuple[HostPort, ...]:
        """Mark a task as no longer accepting new connections on its published ports. Return the host ports whose forwarding
        must be updated.
        """
        return self._set_open(name, is_open=False)

    def drop(self, name: str) -> tuple[HostPort, ...]:
        """Forget a task and its published ports. Return the host ports whose forwarding must be updated."""
        changed = self.close(name)
        self._holders.pop(name, None)
        return changed

    def clear(self) -> None:
        self._holders.clear()

    def published(self, name: str) -> tuple[PublishedPort, ...]:
        """Return the ports that the task `name` publishes on the host."""
        holder = self._holders.get(name)
        return holder.published if holder is not None else ()

    def targets(self, host_port: HostPort) -> tuple[PortTarget, ...]:
        """Return the address and port of each task that currently accepts new connections on a published host port."""
        return tuple(
            PortTarget(holder.address, port.target)
            for holder in self._holders.values()
            if holder.is_open
            for port in holder.published
            if port.host_port == host_port
        )

    def shares_port(self, name: str) -> bool:
        """Return True if another task publishes one of the same host ports as the task `name`."""
        host_ports = {port.host_port for port in self.published(name)}
        others = (holder for other, holder in self._holders.items() if other != name)
        return any(port.host_port in host_ports for holder in others for port in holder.published)

    def members(self) -> Iterator[tuple[str, PublishedPort, PortTarget, bool]]:
        """Yield, for every published port of every task: the task's name, the port mapping, the address that it forwards to,
        and whether the task accepts new connections.
        """
        for name, holder in self._holders.items():
            for port in holder.published:
                yield name, port, PortTarget(holder.address, port.target), holder.is_open

    def host_ports(self) -> Iterator[HostPort]:
        """Return the distinct published host ports on which at least one task accepts new connections."""
        open_ports = (port.host_port for holder in self._holders.values() if holder.is_open for port in holder.published)
        return iter(dict.fromkeys(open_ports))

    def _is_shared(self, name: str, port: PublishedPort) -> bool:
        others = (holder for other, holder in self._holders.items() if other != name)
        same = (one for holder in others for one in holder.published if one.host_port == port.host_port)
        return bool(port.group) and any(one.group == port.group for one in same)

    def _set_open(self, name: str, *, is_open: bool) -> tuple[HostPort, ...]:
        holder = self._holders.get(name)
        if holder is None or holder.is_open == is_open:
            return ()
        holder.is_open = is_open
        return tuple(port.host_port for port in holder.published)
