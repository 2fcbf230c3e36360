"""Network problems of nodes: blocked traffic between nodes, unavailable networking features, and subnets that overlap a host
route. Read-only.
"""

from __future__ import annotations

from collections.abc import Iterator, Set
from typing import NamedTuple

from msgspec.structs import replace

from stackd.api.views import ACT, KNOW, NETWORK_PROBLEM, ProblemView
from stackd.base.ids import NodeId
from stackd.engine.allocate.networks import hidden_routes
from stackd.engine.state.networks.blocked_paths import BlockedPath, blocked_paths
from stackd.engine.state.nodes.addresses import data_path_address_of, host_of, is_behind_nat
from stackd.engine.state.status import NodeStatus
from stackd.engine.state.values import NarrowSender, NodeState
from stackd.engine.state.values.tunnel_stage import TUNNEL_PATH
from stackd.engine.state.view import View
from stackd.manager.core.local_problems import MAX_SENDERS_SHOWN, narrow_path_problem, warning_problem
from stackd.manager.core.lookup import node_name
from stackd.manager.views.nodes.listing import node_warnings
from stackd.net.constants import WIREGUARD_PORT
from stackd.net.firewall.commands import Firewall
from stackd.net.probes.advice import carrier_of, how_to_cross_nat, how_to_open, port_of
from stackd.net.probes.paths import ENCRYPTED, MESH, OVERLAY, PATH_NAMES

_Closed = Set[tuple[str, NodeId, NodeId]]
"""Each path on which probes don't arrive, with its receiver and its sender."""

_EFFECTS = {
    OVERLAY: "tasks on these nodes cannot reach each other, and published ports lose connections",
    ENCRYPTED: "tasks on encrypted networks cannot reach each other between these nodes",
    MESH: "published ports lose the connections that are forwarded between these nodes",
    TUNNEL_PATH: "the encryption of the tasks' traffic cannot be turned on",
}


def network_problems(view: View) -> Iterator[ProblemView]:
    """Yield the problems with the networks of all nodes."""
    yield from path_problems(view)
    yield from narrow_path_problems(view)
    for status in view.node_statuses.values():
        yield from (warning_problem(node_name(view, status.id), warning) for warning in node_warnings(view, status))
    for network, subnet, node, route in hidden_routes(view):
        yield ProblemView(
            level=KNOW,
            kind=NETWORK_PROBLEM,
            code="net.subnet.hides_route",
            subject=network.name,
            stack=network.stack,
            what=f"the subnet {subnet} of network {network.name} overlaps the route to {route} of {node_name(view, node)}",
            why="its tasks cannot reach the machines that have addresses in that subnet",
            next="create the network again, with a free subnet under `ipam` or after `stackd cluster update "
            "--default-addr-pool RANGE`",
        )


def path_problems(view: View) -> Iterator[ProblemView]:
    """Yield a problem for each path between nodes on which probes don't arrive.

    The routing mesh uses the same port as overlay networks, so it is mentioned only if they work.
    """
    blocked = [found for found in blocked_paths(view) if found.path in PATH_NAMES]
    closed = {(found.path, found.receiver.id, sender.id) for found in blocked for sender in found.senders}
    for found in blocked:
        senders = [sender for sender in found.senders if not _is_only_an_effect(found, sender, closed)]
        between_routers = [sender for sender in senders if _is_between_routers(found, sender, closed)]
        others = [sender for sender in senders if sender not in between_routers]
        yield from (_double_nat_problem(view, group) for group in _grouped(found, between_routers))
        yield from (_path_problem(view, group) for group in _grouped(found, others))


def _grouped(blocked: BlockedPath, senders: list[NodeStatus]) -> list[BlockedPath]:
    """Return a blocked path for each of a few senders, or one for all of many."""
    if len(senders) > MAX_SENDERS_SHOWN:
        return [BlockedPath(blocked.path, blocked.receiver, tuple(senders))]
    return [BlockedPath(blocked.path, blocked.receiver, (sender,)) for sender in senders]


def _is_only_an_effect(blocked: BlockedPath, sender: NodeStatus, closed: _Closed) -> bool:
    """Return True if the problem of another closed path says all there is to say."""
    receiver = blocked.receiver
    if blocked.path in (MESH, ENCRYPTED) and (OVERLAY, receiver.id, sender.id) in closed:
        is_same_port = blocked.path == MESH or carrier_of(OVERLAY, receiver.description) == TUNNEL_PATH
        if is_same_port:
            return True
    if _is_between_routers(blocked, sender, closed):
        return _name_order(sender) < _name_order(receiver)  # one problem names both
    is_unheard = (blocked.path, sender.id, receiver.id) in closed
    return is_unheard and is_behind_nat(receiver) and _uses_wireguard(blocked)  # it opens the path once it is heard


def _is_between_routers(blocked: BlockedPath, sender: NodeStatus, closed: _Closed) -> bool:
    """Return True if both ends of a path are behind NAT routers, and neither router lets the other node in."""
    is_mutual = (blocked.path, sender.id, blocked.receiver.id) in closed
    return blocked.path != MESH and is_mutual and is_behind_nat(blocked.receiver) and is_behind_nat(sender)


def _name_order(status: NodeStatus) -> tuple[str, str]:
    return status.description.hostname, status.id


def _uses_wireguard(blocked: BlockedPath) -> bool:
    return carrier_of(blocked.path, blocked.receiver.description) in (ENCRYPTED, TUNNEL_PATH)


def _path_problem(view: View, blocked: BlockedPath) -> ProblemView:
    receiver, description = node_name(view, blocked.receiver.id), blocked.receiver.description
    first, others = blocked.senders[0], len(blocked.senders) - 1
    senders = _describe_senders(view, blocked)
    firewall = Firewall(description.firewall, description.firewall_chain)
    carrier = carrier_of(blocked.path, description)
    where = "through the routing mesh" if blocked.path == MESH else f"on {port_of(carrier)}/udp"
    advice = how_to_open(carrier, firewall, data_path_address_of(first))
    problem = ProblemView(
        level=ACT,
        kind=NETWORK_PROBLEM,
        code="net.path.blocked",
        subject=receiver,
        what=f"{receiver} receives nothing from {senders} {where}",
        why=f"the probes for {PATH_NAMES[blocked.path]} do not arrive",
        next=f"on {receiver}, {advice}" + ("; repeat this for the other nodes" if others else ""),
        effect=_EFFECTS[blocked.path],
    )
    if carrier != OVERLAY or not is_behind_nat(blocked.receiver):
        return problem  # WireGuard crosses one NAT router by itself
    address = data_path_address_of(blocked.receiver)
    return replace(
        problem,
        why=f"{receiver} is behind NAT: {address} is its router's address, and the probes for overlay networks end there",
        next=how_to_cross_nat(receiver, firewall, data_path_address_of(first)),
        effect="published ports and unencrypted networks don't work between these nodes",
    )


def _double_nat_problem(view: View, blocked: BlockedPath) -> ProblemView:
    receiver = node_name(view, blocked.receiver.id)
    senders = _describe_senders(view, blocked)
    forward = f"forward {WIREGUARD_PORT}/udp to one of them, in its router or its cloud's security group"
    if not _uses_wireguard(blocked):
        forward = f"run `stackd cluster update --encrypt-traffic`, which crosses some routers; if that isn't enough, {forward}"
    return replace(
        _path_problem(view, blocked),
        what=f"{receiver} and {senders} cannot reach each other for {PATH_NAMES[blocked.path]}",
        why="both ends are behind NAT, and stackd has no relay",
        next=f"{forward}, or run services that need each other on only one of them",
    )


def _describe_senders(view: View, blocked: BlockedPath) -> str:
    others = len(blocked.senders) - 1
    return node_name(view, blocked.senders[0].id) + (f" and {others} other nodes" if others else "")


class _NarrowPath(NamedTuple):
    receiver: str
    sender: str
    sizes: NarrowSender


def narrow_path_problems(view: View) -> Iterator[ProblemView]:
    """Yield one problem, for the narrowest path, because the setting that cures it cures the others too."""
    paths = list(_narrow_paths(view))
    if not paths:
        return
    worst = min(paths, key=lambda path: (path.sizes.passing_bytes, path.receiver, path.sender))
    other_pairs = len({frozenset((path.receiver, path.sender)) for path in paths}) - 1
    yield narrow_path_problem(worst.receiver, worst.sender, worst.sizes, other_pairs)


def _narrow_paths(view: View) -> Iterator[_NarrowPath]:
    ready = view.nodes_in(NodeState.READY)
    reported = [(status, sizes) for status in ready for report in status.description.paths for sizes in report.narrow]
    if not reported:
        return
    senders = {host_of(status): status for status in ready}
    for receiver, sizes in reported:
        if (sender := senders.get(sizes.host)) is not None:
            yield _NarrowPath(node_name(view, receiver.id), node_name(view, sender.id), sizes)
