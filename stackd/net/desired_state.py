"""What a node's networks are to be: who is on them, under which names and addresses, and who takes new connections.

Managers make it from the replicated state and send it to each node whose tasks are on a network; the agent brings the kernel to
it (bridges, virtual addresses) and answers names from it. It is a state of its own with a generation, not a part of a task,
since it changes with tasks elsewhere.
"""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from stackd.base.ids import NetworkId, NodeId, ServiceId, TaskId
from stackd.base.records import Record
from stackd.engine.state.model import Guest


class Member(Record):
    """A task on a network that the node's own tasks can reach; without a way between nodes those are the node's own. Addresses
    have no prefix; "" is none. `balanced`: it takes new connections; a task that is about to stop keeps its address and its
    connections. Whether a task of its own runs and is healthy the node knows best. `hostname` is the task's own name, "" if it
    has none. `host` is the address of the node where a task of another node is, "" for the node's own."""

    task_id: TaskId
    node_id: NodeId
    slot: int
    v4: str = ""
    v6: str = ""
    balanced: bool = True
    hostname: str = ""
    host: str = ""


class NetworkService(Record):
    """A service on a network. `name` is its name in the cluster (`shop_web`), `aliases` are its further names there, the short
    one (`web`) among them. The virtual addresses are "" where names lead to the tasks themselves (`endpoint_mode: dnsrr`).

    What `known_after` makes is always `complete`, its members in the order of their ids. In a message `members` may be those
    alone that have changed, and `left` those that are none any more: a large service changes all the time."""

    id: ServiceId
    name: str
    stack: str
    aliases: tuple[str, ...] = ()
    v4: str = ""
    v6: str = ""
    members: tuple[Member, ...] = ()
    complete: bool = True
    left: tuple[TaskId, ...] = ()

    def task_name(self, member: Member) -> str:
        """`shop_web.3.<id>`, for a global task `shop_web.<node>.<id>` (semantics 1.1)."""
        return f"{self.name}.{member.slot or member.node_id}.{member.task_id}"


class Subnet(Record):
    """A subnet ("10.0.16.0/20") and the address in it that nobody else has."""

    subnet: str
    gateway: str


class NetworkIntent(Record):
    """One network as a node is to have it. `internal`: its tasks reach each other, and through it nobody else. `vni` is the id
    of what carries its packets between nodes, 0 where nothing does. Those of an `encrypted` one nobody can read there.

    What `known_after` makes is always `complete`. In a message it may also say what has changed since the one before: then
    `services` are those that have, as they are now, and `gone` those that have left the network."""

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


class Peer(Record):
    """A node that can encrypt what it sends to others: its address, and its public key. `next` is the one that it is about to
    use."""

    host: str
    key: str
    next: str = ""


class NodeNetworks(Record, tag="node-networks"):
    """Networks of a node that have changed, and those that it needs no more. `complete`: all that it needs. Messages apply in
    the order of their generations. `peers` are the nodes of encrypted networks, this one included; `guests` are the node's
    containers that are no tasks, and on networks all the same. None: as before. `key_round`: how often nodes were asked for
    new keys; said with `peers`."""

    generation: int
    complete: bool
    networks: tuple[NetworkIntent, ...] = ()
    dropped: tuple[NetworkId, ...] = ()
    peers: tuple[Peer, ...] | None = None
    guests: tuple[Guest, ...] | None = None
    key_round: int = 0


class NetworkSight(Record):
    """What a node has of a network: where each virtual address `leads`, and what isn't as it is to be, in words."""

    network: NetworkId
    leads: tuple[tuple[str, tuple[str, ...]], ...] = ()
    faults: tuple[str, ...] = ()


Known = Mapping[NetworkId, NetworkIntent]
"""The networks of a node, each complete."""


def known_after(known: Known, message: NodeNetworks) -> dict[NetworkId, NetworkIntent]:
    """What a node knows once it has heard `message`. Services are in the order of their names."""
    after = {} if message.complete else {id: intent for id, intent in known.items() if id not in message.dropped}
    for news in message.networks:
        after[news.id] = news if news.complete else _changed(after.get(news.id), news)
    return after


def _with_others(before: NetworkService | None, news: NetworkService) -> NetworkService:
    """A service after news of it."""
    if news.complete:
        return news
    members = {member.task_id: member for member in before.members} if before is not None else {}
    members |= {member.task_id: member for member in news.members}
    for gone in news.left:
        members.pop(gone, None)
    return msgspec.structs.replace(news, members=tuple(members[id] for id in sorted(members)), complete=True, left=())


def _changed(before: NetworkIntent | None, news: NetworkIntent) -> NetworkIntent:
    services = {service.id: service for service in before.services} if before is not None else {}
    services |= {service.id: _with_others(services.get(service.id), service) for service in news.services}
    for gone in news.gone:
        services.pop(gone, None)
    ordered = tuple(sorted(services.values(), key=lambda service: (service.name, service.id)))
    return msgspec.structs.replace(news, services=ordered, complete=True, gone=())
