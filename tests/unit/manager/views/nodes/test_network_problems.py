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
from stackd.engine.state.networks.blocked_paths import blocked_paths
from stackd.engine.state.status import NodeStatus
from stackd.engine.state.store import Store, Transaction
from stackd.engine.state.values import NarrowSender, NodeDescription, NodeState, NodeWarning, PathReport, Role
from stackd.engine.state.values.tunnel_stage import STAGE, TunnelStage
from stackd.manager.core.local_problems import local_problems
from stackd.manager.views.nodes.listing import node_view
from stackd.manager.views.nodes.network_problems import network_problems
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


def test_limited_networking_on_a_node_is_shown_in_status_and_node_ls_with_cause_and_fix() -> None:
    relay = NodeWarning(code="net.mode.relay", effect="it uses the relay", cause="no nft", hint="install nftables")
    view = view_of(a_node(1, warnings=(relay, msgspec.structs.replace(relay, code="net.mode.no_mesh"))))
    (problem,) = network_problems(view)
    assert (problem.what, problem.why, problem.next) == ("node node1: it uses the relay", "no nft", "install nftables")
    assert node_table(nodes_of(view), wide=False).endswith("\n\nnode1: it uses the relay: no nft (fix: install nftables)")


def at_home(number: int, silent: dict, *features: str, **more) -> NodeStatus:
    return a_node(number, silent=silent, features=(*OLD, PROBES_FEATURE, "addresses=192.168.1.11", *features), **more)


@pytest.mark.parametrize("server", [a_node(1, silent={"overlay": []}), at_home(1, {"overlay": []})], ids=["public", "cloud"])
def test_node_behind_nat_is_told_to_use_the_tunnel_and_not_to_open_a_firewall_that_it_lacks(server: NodeStatus) -> None:
    home = at_home(2, {"overlay": [1]})
    (problem,) = network_problems(view_of(server, home))
    assert problem.why.startswith("node2 is behind NAT: 192.0.2.2 is its router's address")
    (own,) = local_problems(home.description)
    assert own.why.startswith("node2 is behind NAT")
    for hint in (problem.next, own.next):
        assert "`stackd cluster update --encrypt-traffic`" in hint
        assert "ufw" not in hint
    (with_ufw,) = network_problems(view_of(server, at_home(2, {"overlay": [1]}, firewall="ufw")))
    assert "`ufw allow from 192.0.2.1 to any port 2377 proto udp`" in with_ufw.next


def test_node_whose_own_address_is_in_use_is_not_taken_to_be_behind_nat() -> None:
    receiver = a_node(2, silent={"overlay": [1]}, features=(*OLD, "addresses=10.0.0.2,192.0.2.2"))
    problems = [*network_problems(view_of(a_node(1, silent={"overlay": []}), receiver)), *local_problems(receiver.description)]
    assert ["NAT" in problem.why for problem in problems] == [False, False]


@pytest.mark.parametrize("is_encrypted", [False, True])
def test_two_nodes_behind_nat_are_one_problem(is_encrypted: bool) -> None:
    stage = [f"{STAGE}{TunnelStage.ON.value}"] * is_encrypted
    (problem,) = network_problems(view_of(at_home(1, {"overlay": [2]}, *stage), at_home(2, {"overlay": [1]}, *stage)))
    assert problem.what == "node1 and node2 cannot reach each other for overlay networks"
    assert problem.why == "both ends are behind NAT, and stackd has no relay"
    assert "forward 2378/udp to one of them" in problem.next
    assert ("--encrypt-traffic" in problem.next) is not is_encrypted


def test_closed_wireguard_port_of_a_public_node_is_not_blamed_on_the_other_nodes_nat() -> None:
    stage = f"{STAGE}{TunnelStage.ON.value}"
    server = a_node(1, silent={"overlay": [2], "encrypted": [2]}, features=(*OLD, stage))
    (problem,) = network_problems(view_of(server, at_home(2, {"overlay": [1], "encrypted": [1]}, stage)))
    assert problem.what == "node1 receives nothing from node2 on 2378/udp"


def with_narrow_sender(number: int, sender: int, passing_bytes: int) -> NodeStatus:
    narrow = NarrowSender(host=f"192.0.2.{sender}", sent_bytes=1500, passing_bytes=passing_bytes)
    status = a_node(number)
    description = msgspec.structs.replace(status.description, paths=(PathReport(path="overlay", narrow=(narrow,)),))
    return msgspec.structs.replace(status, description=description)


def test_narrow_paths_are_one_problem_whose_command_cures_them_all_and_they_steer_nothing() -> None:
    view = view_of(with_narrow_sender(1, 2, 1420), with_narrow_sender(2, 1, 1420), with_narrow_sender(3, 1, 1400))
    (problem,) = network_problems(view)
    assert problem.what == "large packets are lost from node1 to node3, and on 1 more of the paths between nodes"
    assert problem.why == "probes for an MTU of 1500 bytes do not arrive, and the largest that do are for 1400"
    assert problem.next == "on a manager, run `stackd cluster update --path-mtu 1400`"
    assert list(check_probes(nodes_of(view), [problem])) == list(blocked_paths(view)) == []


def test_path_that_is_too_narrow_for_the_setting_gets_no_command() -> None:
    (problem,) = local_problems(with_narrow_sender(1, 2, 0).description)
    assert (problem.code, "--path-mtu" in problem.next) == ("net.path.narrow", False)
