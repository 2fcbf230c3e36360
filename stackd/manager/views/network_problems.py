"""Network problems of nodes: blocked traffic between nodes, unavailable networking features, and subnets that overlap a host
route. Read-only.
"""

from __future__ import annotations

from collections.abc import Iterator

from stackd.api.views import NETWORK_PROBLEM, ProblemView
from stackd.engine.allocate.networks import hidden_routes
from stackd.engine.state.blocked_paths import BlockedPath, blocked_paths
from stackd.engine.state.node_addresses import data_path_address_of
from stackd.engine.state.tunnel_stage import TUNNEL_PATH
from stackd.engine.state.view import View
from stackd.manager.core.local_problems import MAX_SENDERS_SHOWN, warning_problem
from stackd.manager.core.lookup import node_name
from stackd.manager.views.nodes import node_warnings
from stackd.manager.views.problems import ACT, KNOW
from stackd.net.firewall.commands import Firewall
from stackd.net.probes.advice import carrier_of, how_to_open, port_of
from stackd.net.probes.paths import ENCRYPTED, MESH, OVERLAY, PATH_NAMES

_EFFECTS = {
    OVERLAY: "tasks on these nodes cannot reach each other, and published ports lose connections",
    ENCRYPTED: "tasks on encrypted networks cannot reach each other between these nodes",
    MESH: "published ports lose the connections that are forwarded between these nodes",
    TUNNEL_PATH: "the encryption of the tasks' traffic cannot be turned on",
}


def network_problems(view: View) -> Iterator[ProblemView]:
    """Yield the problems with the networks of all nodes."""
    yield from path_problems(view)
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
    closed = {(one.receiver.id, sender.id) for one in blocked if one.path == OVERLAY for sender in one.senders}
    for one in blocked:
        senders = tuple(sender for sender in one.senders if one.path != MESH or (one.receiver.id, sender.id) not in closed)
        for group in [senders] if len(senders) > MAX_SENDERS_SHOWN else [(sender,) for sender in senders]:
            yield _path_problem(view, BlockedPath(one.path, one.receiver, group))


def _path_problem(view: View, blocked: BlockedPath) -> ProblemView:
    receiver, description = node_name(view, blocked.receiver.id), blocked.receiver.description
    first, others = blocked.senders[0], len(blocked.senders) - 1
    senders = node_name(view, first.id) + (f" and {others} other nodes" if others else "")
    carrier = carrier_of(blocked.path, description)
    where = "through the routing mesh" if blocked.path == MESH else f"on {port_of(carrier)}/udp"
    advice = how_to_open(carrier, Firewall(description.firewall, description.firewall_chain), data_path_address_of(first))
    return ProblemView(
        level=ACT,
        kind=NETWORK_PROBLEM,
        code="net.path.blocked",
        subject=receiver,
        what=f"{receiver} receives nothing from {senders} {where}",
        why=f"the probes for {PATH_NAMES[blocked.path]} do not arrive",
        next=f"on {receiver}, {advice}" + ("; repeat this for the other nodes" if others else ""),
        effect=_EFFECTS[blocked.path],
    )
