"""DNS name tables. Each network has one table, shared by its local tasks. A task's view lists its tables in order of
precedence.

A service has its full name and its aliases, each also with the prefix `tasks.`. A task has its own name and its host name. As
in Docker, any name may be qualified with the network's name.

Stacks that share a network may use the same service name. A task then resolves it to its own stack's service, even while that
has no running tasks, because reaching the wrong service is worse than reaching none. For other tasks, see `precedence`.

Names are in DNS wire format. The cost of updating a service doesn't depend on the number of other services, and only the
entries of its changed tasks are encoded again.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from dataclasses import dataclass
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from socket import AF_INET, AF_INET6, inet_pton
from typing import NamedTuple
from weakref import WeakValueDictionary

from stackd.base.ids import NetworkId, ServiceId
from stackd.net.desired_state import DesiredNetwork, NetworkMember, NetworkService, NodeNetworks
from stackd.net.dns.message import address_record, wire_name
from stackd.net.dns.precedence import FULL_NAME, Claim, best_claim, claim_to

SERVICE_TTL_SECONDS = 30
"""DNS TTL of a virtual IP, which is stable for the lifetime of its service."""

TASK_TTL_SECONDS = 1
"""DNS TTL of a task's address. With Docker's TTL of 600 seconds, clients keep calling tasks that have long stopped."""


class DnsTarget(NamedTuple):
    """A task or virtual IP that a DNS name resolves to: its canonical name and its binary IPv4 and IPv6 addresses (b"" for
    none).
    """

    name: bytes
    v4: bytes
    v6: bytes

    @property
    def addresses(self) -> list[bytes]:
        return [address for address in (self.v4, self.v6) if address]


class DnsEntry(NamedTuple):
    """The addresses that one DNS name of a service or of its tasks resolves to. `v4` and `v6` are A and AAAA records, already
    in wire format.
    """

    service: ServiceId
    stack: str
    targets: tuple[DnsTarget, ...]
    ttl_seconds: int
    v4: tuple[bytes, ...]
    v6: tuple[bytes, ...]
    claim: Claim = (FULL_NAME, ())


class _TaskNames(NamedTuple):
    """One task's own DNS entry, with its host name in wire format."""

    member: NetworkMember
    hostname: bytes
    target: DnsTarget
    entry: DnsEntry


class _ServiceNames(NamedTuple):
    """A service with the names of its virtual IP and of its tasks."""

    service: NetworkService
    virtual: DnsTarget
    tasks: Mapping[NetworkMember, _TaskNames]


class DnsTable:
    """The DNS names on one network."""

    def __init__(self, name: str = "") -> None:
        self.version = 0
        """Counter that increases whenever a service in this DNS table changes."""
        self.name, self.suffix = name, _wire_name_or_empty(name)
        self._subnets: tuple[IPv4Network | IPv6Network, ...] = ()
        self._entries: dict[bytes, tuple[DnsEntry, ...]] = {}
        self._owners: dict[bytes, DnsTarget] = {}
        self._services: dict[ServiceId, _ServiceNames] = {}
        self._applied: DesiredNetwork | None = None
        """The last update, unless a service has changed since."""

    def apply(self, update: DesiredNetwork) -> None:
        """Apply a full or partial update of the network to its DNS table. Only the entries of changed services are rebuilt."""
        if update is self._applied:  # a change of one network brings all others along
            return
        self.name, self.suffix = update.name, _wire_name_or_empty(update.name)
        self._subnets = tuple(ip_network(subnet.subnet, strict=False) for subnet in update.subnets)
        gone = self._services.keys() - {service.id for service in update.services} if update.complete else update.gone
        for id in gone:
            self.remove(id)
        for service in update.services:
            self.put(service)
        self._applied = update

    def put(self, service: NetworkService) -> None:
        """Add or replace the DNS entries of one service."""
        known = self._services.get(service.id)
        if known is not None and (known.service is service or known.service == service):
            return
        self._applied = None
        names, added, removed = _service_names(service, known)
        self._services[service.id] = names
        affected = _names_of(service, added) | (_names_of(known.service, removed) if known else set())
        self._change_entries(service.id, affected, _entries(names, affected))
        self._change_owners(_targets(known, removed), _targets(names, added))
        if freed := {task.target.v4 for task in removed if task.target.v4 not in self._owners}:
            heirs = (task for task in names.tasks.values() if task.target.v4 in freed)  # of a member's shared address
            self._change_owners(set(), _targets(names, heirs))

    def remove(self, id: ServiceId) -> None:
        """Remove a service from the DNS table, if it is present."""
        if known := self._services.pop(id, None):
            self._applied = None
            self._change_entries(id, _names_of(known.service, known.tasks.values()), {})
            self._change_owners(_targets(known, known.tasks.values()), set())

    def _change_entries(self, id: ServiceId, names: Iterable[bytes], entries: Mapping[bytes, DnsEntry]) -> None:
        """Set a service's entries for `names`, and delete those that aren't in `entries`. Each name is swapped atomically, so a
        concurrent lookup sees either its old or its new addresses.
        """
        for name in names:
            before = self._entries.get(name, ())
            own = [entries[name]] if name in entries else []
            if own == [entry for entry in before if entry.service == id]:
                continue
            self.version += 1
            if after := (*(entry for entry in before if entry.service != id), *own):
                self._entries[name] = after
            else:
                del self._entries[name]

    def _change_owners(self, old: Set[DnsTarget], new: Set[DnsTarget]) -> None:
        """Update the table for reverse lookups. An address that another task has been given in the meantime is kept."""
        for target in new - old:
            self._owners.update(dict.fromkeys(target.addresses, target))
        for target in old - new:
            for address in target.addresses:
                if self._owners.get(address) == target:
                    del self._owners[address]

    @property
    def services(self) -> Iterator[NetworkService]:
        return (names.service for names in self._services.values())

    def find(self, name: bytes) -> Sequence[DnsEntry]:
        return self._entries.get(name, ())

    def owner(self, address: bytes) -> bytes:
        """Return the DNS name of the task or service that has an IP address, for a reverse lookup. The name ends with the
        network's name. Return b"" if the address is unassigned.
        """
        target = self._owners.get(address)
        return target.name[:-1] + self.suffix if target else b""

    def covers(self, address: bytes) -> bool:
        """Return True if the address is in one of this network's subnets, so that no upstream resolver can know it."""
        return any(ip_address(address) in subnet for subnet in self._subnets)


class NodeDnsTables:
    """The DNS names of services and tasks on all networks that a node uses, in one table per network."""

    def __init__(self) -> None:
        self._tables: dict[NetworkId, DnsTable] = {}
        self._released: WeakValueDictionary[NetworkId, DnsTable] = WeakValueDictionary()

    def apply(self, change: NodeNetworks) -> None:
        """Apply a manager's network update to the DNS tables. They are changed in place, so each task's references to them
        remain valid.
        """
        kept = {network.id for network in change.networks}
        for id in self._tables.keys() - kept if change.complete else change.dropped:
            self.table(id).apply(DesiredNetwork(id=id, name=""))
        for network in change.networks:
            self.table(network.id).apply(network)

    def table(self, id: NetworkId) -> DnsTable:
        """Return the table of DNS names on a network, creating an empty one if the network isn't known yet."""
        return self._tables.get(id) or self._tables.setdefault(id, self._released.get(id) or DnsTable())

    def release(self, id: NetworkId) -> None:
        """Keep an empty table only for as long as a task's view refers to it."""
        self._released[id] = self._tables[id]
        del self._tables[id]

    def items(self) -> list[tuple[NetworkId, DnsTable]]:
        return list(self._tables.items())


@dataclass(frozen=True, slots=True)
class TaskDnsView:
    """The DNS names that one task can resolve: the name tables of its networks in order of precedence, and its `stack`, whose
    services win if a name is ambiguous.
    """

    stack: str
    networks: tuple[DnsTable, ...]

    def find(self, name: bytes) -> Sequence[DnsEntry]:
        """Look up a DNS name on a task's networks, preferring services in the task's own stack. The result is empty if the name
        is unknown.
        """
        others = []
        for entries in filter(None, self._matches(name)):
            if own := [entry for entry in entries if entry.stack == self.stack]:
                return own
            others.append(entries)
        best = best_claim([entry.claim for entries in others for entry in entries])
        return next(filter(None, ([entry for entry in entries if entry.claim == best] for entries in others)), ())

    def _matches(self, name: bytes) -> Iterator[Sequence[DnsEntry]]:
        """Yield each network's entries for a name, and then those for its reading as `NAME.NETWORK`."""
        for network in self.networks:
            yield network.find(name)
        for network in self.networks:
            if network.suffix and name.endswith(network.suffix):
                yield network.find(name[: -len(network.suffix)] + b"\0")

    def owner(self, address: bytes) -> bytes | None:
        """Return the DNS name for an IP address, for a task's reverse lookup: b"" if the address is on one of the task's
        networks but unassigned, or None if it is outside them.
        """
        for network in self.networks:
            if name := network.owner(address):
                return name
        return b"" if any(network.covers(address) for network in self.networks) else None


def _service_names(
    service: NetworkService, known: _ServiceNames | None
) -> tuple[_ServiceNames, list[_TaskNames], list[_TaskNames]]:
    """Return the names of a service and its tasks, and the tasks that were added and removed since `known`. A changed task is
    in both lists.
    """
    before = known.tasks if known else {}
    is_same_service = known is not None and known.service.identity == service.identity
    unused = dict(before) if is_same_service else {}
    tasks, added = {}, []
    for member in service.members:
        if (task := unused.pop(member, None)) is None:
            added.append(task := _task_names(service, member))
        tasks[member] = task
    removed = list((unused if is_same_service else before).values())
    return _ServiceNames(service, _target(service.name, service.v4, service.v6), tasks), added, removed


def _names_of(service: NetworkService, tasks: Iterable[_TaskNames]) -> set[bytes]:
    """Return the valid DNS names of a service itself and of some of its tasks."""
    own = {_wire_name_or_empty(prefix + name) for name in (*service.aliases, service.name) for prefix in ("tasks.", "")}
    own.update(map(_wire_name_or_empty, service.hostnames))
    return own.union(*((task.target.name, task.hostname) for task in tasks)) - {b""}


def _entries(names: _ServiceNames, wanted: Set[bytes]) -> dict[bytes, DnsEntry]:
    """Return the entries of a service's own names, and of its tasks' names that are in `wanted`. If a name occurs twice, the
    last one wins.
    """
    service, tasks = names.service, names.tasks.values()
    entries = {task.target.name: task.entry for task in tasks if task.target.name in wanted}
    for name in service.hostnames:
        entries[_wire_name_or_empty(name)] = _combined(service, ())._replace(claim=claim_to(service, name))
    by_hostname: dict[bytes, list[_TaskNames]] = {}
    for task in tasks:
        if task.hostname in wanted:
            by_hostname.setdefault(task.hostname, []).append(task)
    for hostname, own in by_hostname.items():
        claim = claim_to(service, own[0].member.hostname)
        by_address = {(task.target.v4, task.target.v6): task.entry for task in own}  # a member's successor has the same
        entries[hostname] = _combined(service, list(by_address.values()))._replace(claim=claim)
    ready = _combined(service, [names.tasks[member].entry for member in service.listed])
    found = _entry(service, names.virtual, SERVICE_TTL_SECONDS) if names.virtual.addresses else ready
    claims = {name: claim_to(service, name) for name in (*service.aliases, service.name)}
    for name, claim in sorted(claims.items(), key=lambda item: item[1], reverse=True):
        entries[_wire_name_or_empty(f"tasks.{name}")] = ready._replace(claim=claim)
        entries[_wire_name_or_empty(name)] = found._replace(claim=claim)
    return entries


def _task_names(service: NetworkService, member: NetworkMember) -> _TaskNames:
    target = _target(service.task_name(member), member.v4, member.v6)
    hostname = _wire_name_or_empty(member.hostname or member.task_id[:12])
    return _TaskNames(member, hostname, target, _entry(service, target, TASK_TTL_SECONDS))


def _targets(names: _ServiceNames | None, tasks: Iterable[_TaskNames]) -> set[DnsTarget]:
    """Return a service's virtual IP and some of its tasks, except those whose name is invalid."""
    targets = [names.virtual, *(task.target for task in tasks)] if names else []
    return {target for target in targets if target.name}


def _combined(service: NetworkService, tasks: Sequence[DnsEntry]) -> DnsEntry:
    """Return the DNS entry for a name that resolves to several tasks, by combining the entries of those tasks."""
    return DnsEntry(
        service=service.id,
        stack=service.stack,
        targets=tuple([entry.targets[0] for entry in tasks]),
        ttl_seconds=TASK_TTL_SECONDS,
        v4=tuple([entry.v4[0] for entry in tasks if entry.v4]),
        v6=tuple([entry.v6[0] for entry in tasks if entry.v6]),
    )


def _entry(service: NetworkService, target: DnsTarget, seconds: int) -> DnsEntry:
    return DnsEntry(
        service=service.id,
        stack=service.stack,
        targets=(target,),
        ttl_seconds=seconds,
        v4=(address_record(target.v4, seconds),) if target.v4 else (),
        v6=(address_record(target.v6, seconds),) if target.v6 else (),
    )


def _target(name: str, v4: str, v6: str) -> DnsTarget:
    return DnsTarget(_wire_name_or_empty(name), inet_pton(AF_INET, v4) if v4 else b"", inet_pton(AF_INET6, v6) if v6 else b"")


def _wire_name_or_empty(text: str) -> bytes:
    """Encode a name in wire format, or return b"" if it is invalid, such as an alias of 64 characters."""
    try:
        return wire_name(text)
    except ValueError:
        return b""
