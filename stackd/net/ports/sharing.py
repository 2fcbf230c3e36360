"""Who has the ports of this host, and who of them takes new connections.

Endpoints that name the same sharers have a port together. One that is to stop is closed first: it keeps the port and the
connections that it has, and gets no new ones. Pure: what is known here is brought to the kernel, or to a relay, by others.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from stackd.net.ports.rules import Place, PublishedPort, Target


@dataclass(slots=True)
class _Holder:
    address: str
    published: tuple[PublishedPort, ...]
    is_open: bool = False


class Sharing:
    """Endpoints by name, in the order in which they came."""

    def __init__(self) -> None:
        self._holders: dict[str, _Holder] = {}

    def hold(self, name: str, address: str, published: Sequence[PublishedPort]) -> tuple[PublishedPort, ...]:
        """Note that an endpoint is to have these ports; it begins closed. Returns those that it doesn't share with another one
        here: whether they are to be had is for others to find out."""
        before = self._holders.get(name)
        self._holders[name] = _Holder(address, tuple(published), is_open=before is not None and before.is_open)
        return tuple(port for port in published if not self._is_shared(name, port))

    def move(self, name: str, address: str) -> None:
        """It is at this address from now on."""
        if name in self._holders:
            self._holders[name].address = address

    def open(self, name: str) -> tuple[Place, ...]:
        """Let it take new connections; the ports that lead elsewhere now."""
        return self._turn(name, is_open=True)

    def close(self, name: str) -> tuple[Place, ...]:
        """Let it take no more of them; the ports that lead elsewhere now."""
        return self._turn(name, is_open=False)

    def drop(self, name: str) -> tuple[Place, ...]:
        """It has its ports no longer; those that lead elsewhere now."""
        changed = self.close(name)
        self._holders.pop(name, None)
        return changed

    def clear(self) -> None:
        self._holders.clear()

    def published(self, name: str) -> tuple[PublishedPort, ...]:
        """What an endpoint has."""
        holder = self._holders.get(name)
        return holder.published if holder is not None else ()

    def targets(self, place: Place) -> tuple[Target, ...]:
        """Where new connections at a port go."""
        return tuple(
            Target(holder.address, port.target)
            for holder in self._holders.values()
            if holder.is_open
            for port in holder.published
            if port.place == place
        )

    def has_company(self, name: str) -> bool:
        """Whether another endpoint has one of its ports too."""
        places = {port.place for port in self.published(name)}
        others = (holder for other, holder in self._holders.items() if other != name)
        return any(port.place in places for holder in others for port in holder.published)

    def members(self) -> Iterator[tuple[str, PublishedPort, Target, bool]]:
        """Each port of each endpoint: whose it is, where it leads, and whether to new connections as well."""
        for name, holder in self._holders.items():
            for port in holder.published:
                yield name, port, Target(holder.address, port.target), holder.is_open

    def places(self) -> Iterator[Place]:
        """The ports that lead somewhere, each once."""
        open_ports = (port.place for holder in self._holders.values() if holder.is_open for port in holder.published)
        return iter(dict.fromkeys(open_ports))

    def _is_shared(self, name: str, port: PublishedPort) -> bool:
        others = (holder for other, holder in self._holders.items() if other != name)
        same = (one for holder in others for one in holder.published if one.place == port.place)
        return bool(port.sharers) and any(one.sharers == port.sharers for one in same)

    def _turn(self, name: str, *, is_open: bool) -> tuple[Place, ...]:
        holder = self._holders.get(name)
        if holder is None or holder.is_open == is_open:
            return ()
        holder.is_open = is_open
        return tuple(port.place for port in holder.published)
