"""Tests of the problems that managers derive from the nodes' probes and warnings."""

from __future__ import annotations

import msgspec
import pytest

from stackd.api.agent.messages import CLUSTER_NETWORKS_FEATURE, OVERLAY_FEATURE
from stackd.base.ids import NodeId
from stackd.base.records import encode
from stackd.cli.render.nodes import node_table
from stackd.daemon.doctor.network_checks import check_probes, check_problems
from stackd.engine.state.model import Node
from stackd.engine.state.status import NodeStatus
from stackd.engine.state.store import Store, Transaction
from stackd.engine.state.values import NodeDescription, NodeState, NodeWarning, PathReport, Role
from stackd.manager.networks.probe_peers import ProbeRing
from stackd.manager.views.network_problems import network_problems
from stackd.manager.views.nodes import node_view
from stackd.net.probes.paths import PROBES_FEATURE
from tests.support.builders.manager import NOW

OLD = (CLUSTER_NETWORKS_FEATURE, OVERLAY_FEATURE)


def a_node(number: int, state: NodeState = NodeState.READY, silent: dict | None = None, **more) -> NodeStatus:
    """Return the status of a node. `silent` has, for each path that it probes, the numbers of the nodes that it misses."""
    paths = tuple(
        PathReport(path=path, silent=tuple(f"192.0.2.{one}" for one in numbers)) for path, numbers in (silent or {}).items()
    )
    description = NodeDescription(hostname=f"node{number}", paths=paths, **{"features": (*OLD, PROBES_FEATURE), **more})
    return NodeStatus(id=NodeId(f"n{number}"), state=state, at=NOW, address=f"192.0.2.{number}", description=description)


def view_of(*statuses: NodeStatus):
    store = Store()
    nodes = [Node(id=status.id, role=Role.WORKER, created_at=NOW) for status in statuses]
    store.apply(1, encode(Transaction(now=NOW, puts=(*nodes, *statuses), deletes=())))
    return store.view


def nodes_of(view) -> list:
    return [node_view(view, node, leader=NodeId("n1")) for node in view.nodes.values()]


@pytest.mark.parametrize(
    ("firewall", "command"),
    [
        ("ufw", "`ufw allow from 192.0.2.1 to any port 2377 proto udp`"),
        ("firewalld", "--add-rich-rule='rule family=ipv4 source address=192.0.2.1 port port=2377 protocol=udp accept'"),
        ("iptables", "`iptables -I INPUT -s 192.0.2.1 -p udp --dport 2377 -j ACCEPT`"),
        ("", "open 2377/udp for 192.0.2.1 (ufw: "),
    ],
)
def test_closed_port_is_one_problem_with_the_command_for_the_receivers_firewall(firewall: str, command: str) -> None:
    receiver = a_node(2, silent={"overlay": [1], "mesh": [1]}, firewall=firewall)
    view = view_of(a_node(1, silent={"overlay": [], "mesh": []}), receiver)
    (problem,) = network_problems(view)
    assert (problem.level, problem.what) == ("act", "node2 receives nothing from node1 on 2377/udp")
    assert command in problem.next
    assert [one.remedy for one in check_problems([problem])] == [problem.next]
    assert list(check_probes(nodes_of(view), [problem])) == []


@pytest.mark.parametrize(("path", "where"), [("encrypted", "on 2378/udp"), ("mesh", "through the routing mesh")])
def test_other_blocked_traffic_between_nodes_is_reported_while_overlay_networks_work(path: str, where: str) -> None:
    view = view_of(a_node(1, silent={"overlay": [], path: []}), a_node(2, silent={"overlay": [], path: [1]}))
    assert [one.what for one in network_problems(view)] == [f"node2 receives nothing from node1 {where}"]


@pytest.mark.parametrize(
    "sender", [a_node(1, NodeState.DOWN, {"encrypted": []}), a_node(1, silent={"overlay": []}), a_node(1, features=OLD)]
)
def test_missing_network_probes_are_no_problem_if_the_node_does_not_send_any(sender: NodeStatus) -> None:
    assert list(network_problems(view_of(sender, a_node(2, silent={"encrypted": [1]})))) == []


def test_missing_network_probes_from_many_nodes_are_reported_as_one_problem() -> None:
    senders = [a_node(number, silent={"overlay": []}) for number in range(1, 6)]
    (problem,) = network_problems(view_of(*senders, a_node(6, silent={"overlay": range(1, 6)})))
    assert problem.what == "node6 receives nothing from node1 and 4 other nodes on 2377/udp"


def test_node_with_an_older_stackd_is_excluded_from_network_probes_and_shown_as_not_probed() -> None:
    view = view_of(a_node(1, silent={"overlay": []}), a_node(2, silent={"overlay": []}), a_node(3, features=OLD))
    assert [ProbeRing(view).peers_of(id).hosts for id in view.nodes] == [("192.0.2.2",), ("192.0.2.1",), ()]
    arriving, unprobed = check_probes(nodes_of(view), [])
    assert arriving.message == "packets arrive through overlay networks (2 nodes)"
    assert unprobed.message.startswith("not probed: node3.")


def test_limited_networking_on_a_node_is_shown_in_status_and_node_ls_with_cause_and_fix() -> None:
    relay = NodeWarning(code="net.mode.relay", effect="it uses the relay", cause="no nft", hint="install nftables")
    view = view_of(a_node(1, warnings=(relay, msgspec.structs.replace(relay, code="net.mode.no_mesh"))))
    (problem,) = network_problems(view)
    assert (problem.what, problem.why, problem.next) == ("node node1: it uses the relay", "no nft", "install nftables")
    assert node_table(nodes_of(view), wide=False).endswith("\n\nnode1: it uses the relay: no nft (fix: install nftables)")
