"""Desired state of the routing mesh: the ports that every node serves, and the hosts that run their tasks.

Managers derive it from the replicated state. A node forwards each connection to a local task or to another host.
"""

from __future__ import annotations

import msgspec

from stackd.base.records import Record
from stackd.net.desired_state import TunnelHost


class HostWeight(Record):
    """The number of tasks on one host that accept connections on a routing mesh port. Hosts get connections in proportion to
    it.
    """

    host: str
    tasks: int


class MeshPort(Record):
    """A port, such as 8080/tcp, that a service publishes on every node through the routing mesh. `shares` lists the hosts that
    have its tasks; in an update, an empty list deletes the port.
    """

    protocol: str
    number: int
    service: str
    shares: tuple[HostWeight, ...] = ()

    def __str__(self) -> str:
        return f"{self.number}/{self.protocol}"


class NodeMeshPorts(Record, tag="node-entrances"):
    """Message in which a manager tells a node which ports the routing mesh publishes and which hosts have their tasks.

    `here` is the node's own advertised address, and `hosts` are the addresses of the mesh's nodes. With `complete`, `entrances`
    lists all ports; otherwise only the changed ones.

    `senders` are all addresses from which VXLAN is accepted; they are sent only with `complete`. Without any, as in a cluster
    of one node, VXLAN is accepted from everywhere.
    """

    here: str
    hosts: tuple[str, ...]
    complete: bool
    entrances: tuple[MeshPort, ...] = ()
    senders: tuple[str, ...] = ()
    waiting: tuple[int, ...] = ()
    """All published TCP ports whose new connections wait for the next task."""
    path_mtu: int = 0
    """The cluster's size limit for packets between hosts, or 0."""
    tunnel: tuple[TunnelHost, ...] | None = None
    """The hosts' addresses inside WireGuard, or None if the mesh forwards in clear text. Sent only with `complete`."""


NO_MESH = NodeMeshPorts(here="", hosts=(), complete=True)


def merge_mesh_update(known: NodeMeshPorts, message: NodeMeshPorts) -> NodeMeshPorts:
    """Return a node's complete routing mesh state, sorted by port, after applying a manager's full or partial update `message`
    to `known`.
    """
    before = {} if message.complete else {str(one): one for one in known.entrances}
    after = {name: one for name, one in (before | {str(one): one for one in message.entrances}).items() if one.shares}
    ordered = tuple(sorted(after.values(), key=lambda one: (one.number, one.protocol)))
    senders = message.senders if message.complete else known.senders
    tunnel = message.tunnel if message.complete else known.tunnel
    return msgspec.structs.replace(message, complete=True, entrances=ordered, senders=senders, tunnel=tunnel)


def destinations_of(mesh: NodeMeshPorts) -> dict[str, str]:
    """Return the address to which the VXLAN packets for each other host are sent."""
    others = {host: host for host in mesh.hosts if host != mesh.here}
    if mesh.tunnel is None:
        return others
    return {entry.host: entry.address for entry in mesh.tunnel if entry.host in others}


def without_hosts(mesh: NodeMeshPorts, dead: frozenset[str]) -> NodeMeshPorts:
    """Take hosts out of each port's backends. A port keeps them if it has no other, because they may only seem to be dead."""
    ports = (
        msgspec.structs.replace(port, shares=tuple(one for one in port.shares if one.host not in dead) or port.shares)
        for port in mesh.entrances
    )
    return msgspec.structs.replace(mesh, entrances=tuple(ports)) if dead else mesh
