"""Tracks which endpoints hold each host port, and which of them accept new connections. No I/O.

Endpoints in the same group share a port. An endpoint is closed before it stops: it keeps its ports and connections, but gets no
new connections. Callers apply this state to nftables or to a relay.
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
    """The published ports of each endpoint, in order of registration."""

    def __init__(self) -> None:
        self._holders: dict[str, _Holder] = {}

    def register(self, name: str, address: str, published: Sequence[PublishedPort]) -> tuple[PublishedPort, ...]:
        """Register an endpoint's ports. A new endpoint gets no connections until it is opened.

        Return the ports that it doesn't share with another endpoint; the caller must check that those are free.
        """
        before = self._holders.get(name)
        self._holders[name] = _Holder(address, tuple(published), is_open=before is not None and before.is_open)
        return tuple(port for port in published if not self._is_shared(name, port))

    def set_address(self, name: str, address: str) -> None:
        """Change the address of an endpoint."""
        if name in self._holders:
            self._holders[name].address = address

    def open(self, name: str) -> tuple[HostPort, ...]:
        """Let an endpoint accept new connections. Return the host ports whose targets changed."""
        return self._set_open(name, is_open=True)

    def close(self, name: str) -> tuple[HostPort, ...]:
        """Stop new connections to an endpoint. Return the host ports whose targets changed."""
        return self._set_open(name, is_open=False)

    def drop(self, name: str) -> tuple[HostPort, ...]:
        """Remove an endpoint and its published ports from the registry. Return the host ports whose forwarding targets
        changed.
        """
        changed = self.close(name)
        self._holders.pop(name, None)
        return changed

    def clear(self) -> None:
        self._holders.clear()

    def published(self, name: str) -> tuple[PublishedPort, ...]:
        """Return the ports that an endpoint holds."""
        holder = self._holders.get(name)
        return holder.published if holder is not None else ()

    def targets(self, host_port: HostPort) -> tuple[PortTarget, ...]:
        """Return the targets for new connections to a host port."""
        return tuple(
            PortTarget(holder.address, port.target)
            for holder in self._holders.values()
            if holder.is_open
            for port in holder.published
            if port.host_port == host_port
        )

    def shares_port(self, name: str) -> bool:
        """Return True if another endpoint holds one of this endpoint's ports."""
        host_ports = {port.host_port for port in self.published(name)}
        others = (holder for other, holder in self._holders.items() if other != name)
        return any(port.host_port in host_ports for holder in others for port in holder.published)

    def members(self) -> Iterator[tuple[str, PublishedPort, PortTarget, bool]]:
        """Yield the endpoint name, port, target and open state for every port of every endpoint."""
        for name, holder in self._holders.items():
            for port in holder.published:
                yield name, port, PortTarget(holder.address, port.target), holder.is_open

    def host_ports(self) -> Iterator[HostPort]:
        """Return the distinct host ports that have at least one endpoint that accepts new connections."""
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
