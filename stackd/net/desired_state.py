"""Desired state of a node's networks: their members, DNS names and addresses, and which tasks accept new connections.

Managers derive it from the replicated state and send it to each node that has tasks on a network. The agent applies it to the
kernel (bridges, virtual IPs) and serves DNS from it. It has its own generation, separate from task assignments, because it
changes with tasks on other nodes.
"""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from stackd.base.ids import NetworkId, NodeId, ServiceId, TaskId
from stackd.base.records import Record
from stackd.engine.state.model import AttachedContainer
from stackd.engine.state.values.tunnel_stage import TunnelStage


class NetworkMember(Record):
    """A task on a network that this node's tasks can reach. Without VXLAN, only local tasks are listed.

    - `v4`, `v6`: addresses without a prefix length, or "".
    - `balanced`: the task gets new connections. A stopping task keeps its address and existing connections. For local tasks,
      the node also checks that they are running and healthy.
    - `hostname`: the task's own host name, or "".
    - `host`: the address of the task's node, or "" for a local task.
    """

    task_id: TaskId
    node_id: NodeId
    slot: int
    v4: str = ""
    v6: str = ""
    balanced: bool = True
    hostname: str = ""
    host: str = ""
    is_standby: bool = False
    """The task gets connections before it is healthy, as a member or under Compose, while its service has no other."""
    seeks_peers: bool = False
    """The task is slow to listen, perhaps because it first looks for itself and its peers in DNS."""
    is_cut_off: bool = False
    """The path between this node and the task's is blocked, so virtual IPs lead to it only while they have no other."""
    relieves: TaskId | None = None
    """The predecessor to which virtual IPs don't lead while they lead to this task."""
    also_relieves: TaskId | None = None
    """A second predecessor, if the replica was moving to another node."""

    @property
    def is_in_dns(self) -> bool:
        """Return True if the names that lead to all tasks of its service include this one."""
        return self.balanced or self.seeks_peers


class NetworkService(Record):
    """A service on a network, with its DNS names, virtual IPs and tasks, as managers describe it to a node.

    `name` is the full name (`shop_web`); `aliases` include the short one (`web`). The virtual IPs are "" with `endpoint_mode:
    dnsrr`, where names resolve to the tasks.

    If `complete`, `members` lists all tasks, sorted by ID. Because a large service changes constantly, a message may instead
    list only the changed `members` and the removed ones in `left`.

    `limited_users` can change the service. They and `is_preview` weaken its right to its aliases (`dns.precedence`).
    Managers also set `is_preview` for a service that is leaving the network, so that its names yield to any other's.
    """

    id: ServiceId
    name: str
    stack: str
    aliases: tuple[str, ...] = ()
    v4: str = ""
    v6: str = ""
    members: tuple[NetworkMember, ...] = ()
    complete: bool = True
    left: tuple[TaskId, ...] = ()
    limited_users: tuple[str, ...] = ()
    is_preview: bool = False
    waits: bool = False
    """New TCP connections to the virtual IPs wait for the next task."""
    hostnames: tuple[str, ...] = ()
    """The host names of its replicas. Without a task, one has no address, but no upstream resolver is asked for it."""

    @property
    def listed(self) -> list[NetworkMember]:
        """Return the tasks whose addresses DNS gives for the service."""
        return [one for one in self.members if one.is_in_dns] or [one for one in self.members if one.is_standby]

    @property
    def identity(self) -> object:
        """Return the fields on which the DNS entries of the service's tasks depend."""
        return self.name, self.stack, self.limited_users, self.is_preview

    def task_name(self, member: NetworkMember) -> str:
        """Return the DNS name of a task: `shop_web.3.<id>`, or `shop_web.<node>.<id>` for a global task (semantics 1.1)."""
        return f"{self.name}.{member.slot or member.node_id}.{member.task_id}"


class Subnet(Record):
    """A subnet, such as "10.0.16.0/20", and its reserved gateway address."""

    subnet: str
    gateway: str


class DesiredNetwork(Record):
    """The desired state of one network on a node.

    An `internal` network connects its tasks only to each other. `vni` is the VXLAN ID, or 0 if the network doesn't span nodes.
    Traffic of an `encrypted` network crosses nodes over WireGuard.

    If `complete`, `services` lists all services on the network. A manager may instead send a delta, with the changed services
    in `services` and the removed ones in `gone`.
    """

    id: NetworkId
    name: str
    stack: str = ""
    internal: bool = False
    subnets: tuple[Subnet, ...] = ()
    services: tuple[NetworkService, ...] = ()
    complete: bool = True
    gone: tuple[ServiceId, ...] = ()
    vni: int = 0
    encrypted: bool = False
    path_mtu: int = 0
    """The cluster's size limit for packets between hosts, or 0."""

    @property
    def has_ipv6(self) -> bool:
        return any(":" in subnet.subnet for subnet in self.subnets)


class TunnelHost(Record):
    """A node's addresses in a cluster that encrypts all traffic.

    - `host`: the address by which other messages name the node.
    - `address`: its address inside the tunnel, of the same IP version.
    - `endpoint`: its real address, outside the tunnel.
    """

    host: str
    address: str
    endpoint: str


class WireGuardPeer(Record):
    """A node that supports WireGuard: its address, its public key and, during a key rotation, its `next` public key."""

    host: str
    key: str
    next: str = ""
    tunnel: TunnelHost | None = None
    """None unless the cluster encrypts all traffic, or is about to."""

    @property
    def endpoint(self) -> str:
        """Return the address to which WireGuard's own packets for the node are sent."""
        return self.tunnel.endpoint if self.tunnel is not None else self.host


class DesiredEncryption(Record):
    """The WireGuard peers, including this node, the number of requested key rotations, and the cluster's stage."""

    peers: tuple[WireGuardPeer, ...] = ()
    key_round: int = 0
    stage: TunnelStage = TunnelStage.OFF


NO_ENCRYPTION = DesiredEncryption()


class NodeNetworks(Record, tag="node-networks"):
    """Message in which a manager tells a node about changes to the networks that its tasks use. Messages apply in the order of
    `generation`.

    - `networks`, `dropped`: the changed networks, and those that the node no longer needs.
    - `complete`: `networks` lists all networks that the node needs.
    - `peers`: the nodes of encrypted networks, including this one. None means unchanged.
    - `guests`: the node's standalone containers that are attached to networks. None means unchanged.
    - `key_round`: the number of WireGuard key rotations requested so far; sent along with `peers`.
    - `tunnel_stage`: how far the cluster is in encrypting all traffic; sent along with `peers`.
    """

    generation: int
    complete: bool
    networks: tuple[DesiredNetwork, ...] = ()
    dropped: tuple[NetworkId, ...] = ()
    peers: tuple[WireGuardPeer, ...] | None = None
    guests: tuple[AttachedContainer, ...] | None = None
    key_round: int = 0
    tunnel_stage: TunnelStage = TunnelStage.OFF


class NetworkObservation(Record):
    """A node's report on what its kernel has configured for one network: the tasks behind each virtual IP (`leads`), and
    descriptions of differences from the desired state (`faults`).
    """

    network: NetworkId
    leads: tuple[tuple[str, tuple[str, ...]], ...] = ()
    faults: tuple[str, ...] = ()


DesiredNetworks = Mapping[NetworkId, DesiredNetwork]
"""The complete desired state of a node's networks, by ID."""


def merge_update(known: DesiredNetworks, message: NodeNetworks) -> dict[NetworkId, DesiredNetwork]:
    """Return the complete desired state of a node's networks after applying a manager's full or partial update `message` to
    `known`. Services are sorted by name.
    """
    after = {} if message.complete else {id: intent for id, intent in known.items() if id not in message.dropped}
    for update in message.networks:
        after[update.id] = update if update.complete else _merge_network(after.get(update.id), update)
    return after


def _merge_service(before: NetworkService | None, update: NetworkService) -> NetworkService:
    """Merge a manager's full or partial update into the known addresses and tasks of a service on a network."""
    if update.complete:
        return update
    members = {member.task_id: member for member in before.members} if before is not None else {}
    members |= {member.task_id: member for member in update.members}
    for gone in update.left:
        members.pop(gone, None)
    return msgspec.structs.replace(update, members=tuple(members[id] for id in sorted(members)), complete=True, left=())


def _merge_network(before: DesiredNetwork | None, update: DesiredNetwork) -> DesiredNetwork:
    services = {service.id: service for service in before.services} if before is not None else {}
    services |= {service.id: _merge_service(services.get(service.id), service) for service in update.services}
    for gone in update.gone:
        services.pop(gone, None)
    ordered = tuple(sorted(services.values(), key=lambda service: (service.name, service.id)))
    return msgspec.structs.replace(update, services=ordered, complete=True, gone=())
