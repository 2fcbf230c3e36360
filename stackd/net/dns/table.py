"""Who has which name. Each network of the node has one table, which all its tasks here share; a task's view of them says which
of them it is on, and whose name comes first.

A service has its full name, its aliases, and the same with `tasks.` before them; a task has its own name and its host name.
All of them may have the network's name behind them, as in Docker. Stacks that share a network may have services of the same
name. For a task such a name means its own stack's service, as long as that is on the network, also while none of its tasks
runs: the other one's would be worse than none.

Names are in the form of `message`. Changing a service costs what that service costs, however many others there are.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from socket import AF_INET, AF_INET6, inet_pton
from typing import NamedTuple

from stackd.base.ids import NetworkId, ServiceId
from stackd.net.desired_state import NetworkIntent, NetworkService, NodeNetworks
from stackd.net.dns.message import address_record, wire_name

SERVICE_SECONDS = 30
"""How long a virtual address may be kept: it stays as long as its service."""

TASK_SECONDS = 1
"""How long a task's own address may be kept. Docker says 600, and clients then call tasks that are long gone."""


class Target(NamedTuple):
    """One place that a name leads to: its own name, and its addresses as bytes (b"": none)."""

    name: bytes
    v4: bytes
    v6: bytes

    @property
    def addresses(self) -> list[bytes]:
        return [address for address in (self.v4, self.v6) if address]


class Entry(NamedTuple):
    """What a name of one service means. `v4` and `v6` are records as they are sent."""

    service: ServiceId
    stack: str
    targets: tuple[Target, ...]
    seconds: int
    v4: tuple[bytes, ...]
    v6: tuple[bytes, ...]


class NetworkTable:
    """The names on one network."""

    def __init__(self, name: str = "") -> None:
        self.version = 0
        """Another one after each change of a service."""
        self.suffix = _name_or_nothing(name)
        self._subnets: tuple[IPv4Network | IPv6Network, ...] = ()
        self._entries: dict[bytes, tuple[Entry, ...]] = {}
        self._owners: dict[bytes, Target] = {}
        self._services: dict[ServiceId, tuple[NetworkService, Mapping[bytes, Entry]]] = {}

    def apply(self, news: NetworkIntent) -> None:
        """Take over a network as it is now, or what has changed of it; only services that differ are looked at."""
        self.suffix = _name_or_nothing(news.name)
        self._subnets = tuple(ip_network(subnet.subnet, strict=False) for subnet in news.subnets)
        gone = self._services.keys() - {service.id for service in news.services} if news.complete else news.gone
        for id in gone:
            self.remove(id)
        for service in news.services:
            self.put(service)

    def put(self, service: NetworkService) -> None:
        """Take over one service as it is now."""
        known = self._services.get(service.id)
        if known is None or (known[0] is not service and known[0] != service):
            entries = {name: entry for name, entry in _entries(service) if name}
            self._change(service.id, known[1] if known else {}, entries)
            self._services[service.id] = (service, entries)

    def remove(self, id: ServiceId) -> None:
        """Forget a service; fine if it isn't known."""
        _, entries = self._services.pop(id, (None, {}))
        self._change(id, entries, {})

    def _change(self, id: ServiceId, before: Mapping[bytes, Entry], after: Mapping[bytes, Entry]) -> None:
        """Each name goes from the old to the new in one step: who asks meanwhile hears one of them."""
        self.version += before != after
        for name in before.keys() | after.keys():
            entries = [entry for entry in self._entries.get(name, ()) if entry.service != id]
            entries += [after[name]] if name in after else []
            if entries:
                self._entries[name] = tuple(entries)
            else:
                del self._entries[name]
        owned = {address: target for entry in after.values() for target in entry.targets for address in target.addresses}
        for entry in before.values():
            for target in entry.targets:
                for address in target.addresses:
                    if address not in owned and self._owners.get(address) is target:
                        del self._owners[address]
        self._owners.update(owned)

    @property
    def services(self) -> Iterator[NetworkService]:
        return (service for service, _ in self._services.values())

    def find(self, name: bytes) -> Sequence[Entry]:
        return self._entries.get(name, ())

    def owner(self, address: bytes) -> bytes:
        """The name of whoever has an address, with the network's behind it; b"" if nobody has."""
        target = self._owners.get(address)
        return target.name[:-1] + self.suffix if target else b""

    def covers(self, address: bytes) -> bool:
        """Whether nobody outside of this network can know the address."""
        return any(ip_address(address) in subnet for subnet in self._subnets)


class NodeTables:
    """The tables of all networks of a node."""

    def __init__(self) -> None:
        self._tables: dict[NetworkId, NetworkTable] = {}

    def apply(self, change: NodeNetworks) -> None:
        """Take over what a manager says. Tables stay the same objects, so the tasks' views stay right."""
        kept = {network.id for network in change.networks}
        for id in self._tables.keys() - kept if change.complete else change.dropped:
            self.table(id).apply(NetworkIntent(id=id, name=""))
        for network in change.networks:
            self.table(network.id).apply(network)

    def table(self, id: NetworkId) -> NetworkTable:
        """A network's table; an empty one as long as nothing is known of it."""
        return self._tables.setdefault(id, NetworkTable())

    def items(self) -> list[tuple[NetworkId, NetworkTable]]:
        return list(self._tables.items())


@dataclass(frozen=True, slots=True)
class TaskView:
    """What a task of `stack` finds on its networks, the first one first."""

    stack: str
    networks: tuple[NetworkTable, ...]

    def find(self, name: bytes) -> Sequence[Entry]:
        """What a name means: entries of one stack if it has the name itself, else of whoever has it. None: nobody does."""
        return self._find(name, self.networks) or self._find_qualified(name)

    def _find(self, name: bytes, networks: Iterable[NetworkTable]) -> Sequence[Entry]:
        others: Sequence[Entry] = ()
        for network in networks:
            entries = network.find(name)
            if not entries:
                continue
            if len(entries) == 1 and entries[0].stack == self.stack:
                return entries
            if own := [entry for entry in entries if entry.stack == self.stack]:
                return own
            others = others or entries
        return others

    def _find_qualified(self, name: bytes) -> Sequence[Entry]:
        """The same for `web.shop_default`, which says on which network."""
        for network in self.networks:
            if network.suffix and name.endswith(network.suffix):
                return self._find(name[: -len(network.suffix)] + b"\0", (network,))
        return ()

    def owner(self, address: bytes) -> bytes | None:
        """The name of whoever has an address: b"" if nobody has an address of these networks, None if it is none of them."""
        for network in self.networks:
            if name := network.owner(address):
                return name
        return b"" if any(network.covers(address) for network in self.networks) else None


def _entries(service: NetworkService) -> Iterator[tuple[bytes, Entry]]:
    """All names that a service and its tasks have. The same name twice is fine: the last one counts."""
    own = [(member, _target(service.task_name(member), member.v4, member.v6)) for member in service.members]
    ready = _entry(service, [target for member, target in own if member.balanced], TASK_SECONDS)
    virtual = _target(service.name, service.v4, service.v6)
    found = _entry(service, [virtual], SERVICE_SECONDS) if service.v4 or service.v6 else ready
    hosts: dict[str, list[Target]] = {}
    for member, target in own:
        hosts.setdefault(member.hostname or member.task_id[:12], []).append(target)
        yield target.name, _entry(service, [target], TASK_SECONDS)
    for name, targets in hosts.items():
        yield _name_or_nothing(name), _entry(service, targets, TASK_SECONDS)
    for name in (*service.aliases, service.name):
        yield _name_or_nothing(f"tasks.{name}"), ready
        yield _name_or_nothing(name), found


def _entry(service: NetworkService, targets: list[Target], seconds: int) -> Entry:
    return Entry(
        service=service.id,
        stack=service.stack,
        targets=tuple(targets),
        seconds=seconds,
        v4=tuple(address_record(target.v4, seconds) for target in targets if target.v4),
        v6=tuple(address_record(target.v6, seconds) for target in targets if target.v6),
    )


def _target(name: str, v4: str, v6: str) -> Target:
    return Target(_name_or_nothing(name), inet_pton(AF_INET, v4) if v4 else b"", inet_pton(AF_INET6, v6) if v6 else b"")


def _name_or_nothing(text: str) -> bytes:
    """b"" for what nobody can ask for, such as an alias of 64 characters."""
    try:
        return wire_name(text)
    except ValueError:
        return b""
