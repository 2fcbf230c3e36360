"""The setting that encrypts all of the tasks' traffic: its stages, the nodes' tunnel addresses, and what users are told."""

from __future__ import annotations

from collections.abc import Sequence

import pytest
from msgspec.structs import replace

from stackd import __version__
from stackd.base.ids import NodeId
from stackd.engine.admit.inputs import RegisterNode, ReportNode, UpdateCluster
from stackd.engine.state.networks.encryption import current_stage
from stackd.engine.state.networks.network_keys import KEY, NEXT, active_key, ready_feature
from stackd.engine.state.nodes.addresses import host_of
from stackd.engine.state.nodes.features import CLUSTER_NETWORKS_FEATURE, OVERLAY_FEATURE
from stackd.engine.state.values import NodeState, NodeWarning, PathReport
from stackd.engine.state.values.tunnel_stage import ERROR, MESH_IN_CLEAR_TEXT, MESH_IN_TUNNEL, STAGE, TUNNEL_PATH, TunnelStage
from stackd.manager.views.nodes.encryption import encryption_problems, encryption_view
from tests.support.builders.engine import TEST_USER, ToyCluster, a_description, a_node

OFF, CHECKING, SWITCHING, ON = TunnelStage
NETWORKS = (CLUSTER_NETWORKS_FEATURE, OVERLAY_FEATURE)
ROUTER = "198.51.100.50"
LACKS_WG = (*NETWORKS, f"{ERROR}wg is missing")


class Nodes:
    """Nodes 1, 2, ... at these addresses. Those at 198.51.100.x are behind NAT."""

    def __init__(self, *addresses: str) -> None:
        self.cluster = ToyCluster(0)
        self.addresses = dict(enumerate(addresses or ("203.0.113.1", "203.0.113.2"), 1))
        for number in self.addresses:
            self.report(number)

    @property
    def stage(self) -> TunnelStage:
        return current_stage(self.cluster.view)

    @property
    def waits(self) -> tuple[str, ...]:
        return encryption_view(self.cluster.view).waits

    @property
    def problems(self) -> list[str]:
        return [problem.code for problem in encryption_problems(self.cluster.view)]

    def status(self, number: int):
        return self.cluster.view.node_statuses.get(NodeId(f"node{number}"))

    def set(self, wanted: bool):
        return self.cluster.submit(UpdateCluster(principal=TEST_USER, encrypts_traffic=wanted))

    def register(self, number: int, version: str = __version__, **fields) -> None:
        description = replace(a_description(number), **fields)
        node = a_node(number)
        address = self.addresses[number]
        self.cluster.submit(RegisterNode(id=node.id, description=description, node=node, address=address, version=version))

    def report(self, number: int, *more: str, paths: Sequence[PathReport] | None = None) -> None:
        """Let a node report that it has applied the current stage, and by default that the tunnel's probes arrive."""
        address = self.addresses[number]
        own = f"192.168.1.{number}" if address.startswith("198.51.100.") else address
        if paths is None:
            paths = [PathReport(path=TUNNEL_PATH)] if self.stage is CHECKING else []
        features = (*NETWORKS, f"{KEY}key-{number}", f"addresses={own}", f"{STAGE}{self.stage.value}", *more)
        self.register(number, features=features, paths=tuple(paths))

    def step(self) -> TunnelStage:
        """Let all nodes report the current stage. Only the last report may advance it."""
        before = self.stage
        for number in self.addresses:
            assert self.stage is before
            self.report(number)
        return self.stage

    def encrypt(self) -> None:
        self.set(True)
        assert [self.stage, self.step(), self.step()] == [CHECKING, SWITCHING, ON]


def test_encryption_is_turned_on_and_off_one_stage_at_a_time_when_all_nodes_have_followed() -> None:
    nodes = Nodes()
    nodes.encrypt()
    assert [nodes.status(number).tunnel_address for number in (1, 2)] == ["240.83.0.1", "240.83.0.2"]
    nodes.set(False)
    assert [nodes.stage, nodes.step(), nodes.step(), nodes.step()] == [ON, SWITCHING, CHECKING, OFF]
    assert not nodes.status(1).tunnel_address
    assert nodes.cluster.event_kinds().count("cluster.encryption") == 2


def test_a_single_node_encrypts_at_once_and_a_later_node_gets_the_next_address() -> None:
    nodes = Nodes("203.0.113.1")
    nodes.set(True)
    assert nodes.stage is ON
    nodes.addresses[2] = "203.0.113.2"
    nodes.report(2)
    assert (nodes.status(2).tunnel_address, host_of(nodes.status(2))) == ("240.83.0.2", "203.0.113.2")


@pytest.mark.parametrize(
    ("fields", "cause"),
    [
        ({"features": LACKS_WG}, "wg is missing"),
        ({"features": (MESH_IN_CLEAR_TEXT,)}, "it has no overlay networks, which need root and nftables"),
        (
            {
                "features": (MESH_IN_CLEAR_TEXT,),
                "warnings": (NodeWarning(code="net.mode.docker_networks", effect="", cause="no mount", hint=""),),
            },
            "no mount",
        ),
    ],
)
def test_the_setting_is_refused_with_the_cause_if_a_node_cannot_encrypt(fields: dict, cause: str) -> None:
    nodes = Nodes()
    nodes.register(2, **fields)
    assert nodes.set(True).message == f"cannot encrypt the traffic of node host2: {cause}"
    assert nodes.stage is OFF
    assert nodes.set(False).changed


@pytest.mark.parametrize("addresses", [("203.0.113.1",), ("127.0.0.1", "127.0.0.2")], ids=["alone", "on loopback"])
def test_a_node_without_a_peer_needs_no_wireguard(addresses: tuple[str, ...]) -> None:
    nodes = Nodes(*addresses)
    for number in nodes.addresses:
        nodes.register(number, features=LACKS_WG)
    assert nodes.set(True).changed
    for number in nodes.addresses:
        nodes.register(number, features=(*LACKS_WG, "again"))
    assert (nodes.stage, nodes.problems) == (ON, [])


def test_a_node_without_networks_between_nodes_is_no_obstacle_until_it_gains_them() -> None:
    nodes = Nodes("203.0.113.1", "203.0.113.2", "203.0.113.3")
    nodes.register(3, features=())
    assert nodes.set(True).changed
    for number in (1, 2, 1, 2):
        nodes.report(number)
    assert (nodes.stage, nodes.problems) == (ON, [])
    nodes.register(3, features=LACKS_WG)
    assert nodes.problems == ["net.encryption.unsupported"]


def test_no_traffic_moves_into_the_tunnel_until_its_probes_arrive() -> None:
    nodes = Nodes()
    nodes.set(True)
    nodes.report(1)
    nodes.report(2, paths=[])
    assert nodes.waits == ("host2 is probing the tunnel",)
    nodes.report(2, paths=[PathReport(path=TUNNEL_PATH, silent=("203.0.113.1",))])
    assert nodes.waits == ("host2 receives nothing from host1 through the tunnel",)
    assert "open 2378/udp" in encryption_view(nodes.cluster.view).hint
    assert (nodes.stage, nodes.problems) == (CHECKING, ["net.encryption.pending"])
    nodes.report(2)
    assert nodes.stage is SWITCHING


@pytest.mark.parametrize(("silent_now", "stage"), [(("198.51.100.3",), SWITCHING), ((), CHECKING)])
def test_two_nodes_behind_nat_are_excused_only_if_they_cannot_reach_each_other_now(silent_now, stage: TunnelStage) -> None:
    nodes = Nodes("203.0.113.1", ROUTER, "198.51.100.3")
    nodes.set(True)
    nodes.report(
        2, paths=[PathReport(path="overlay", silent=silent_now), PathReport(path=TUNNEL_PATH, silent=("198.51.100.3",))]
    )
    nodes.report(1)
    nodes.report(3)
    assert nodes.stage is stage


def test_clear_text_is_accepted_until_the_routing_mesh_of_every_node_has_switched() -> None:
    nodes = Nodes()
    nodes.set(True)
    nodes.step()
    nodes.report(1, MESH_IN_TUNNEL)
    nodes.report(2, MESH_IN_CLEAR_TEXT)
    assert nodes.stage is SWITCHING
    nodes.report(2, MESH_IN_TUNNEL)
    assert nodes.stage is ON


def test_the_switch_waits_for_a_down_node_until_it_is_removed() -> None:
    nodes = Nodes("203.0.113.1", "203.0.113.2", "203.0.113.3")
    nodes.cluster.crash(3)
    nodes.set(True)
    nodes.report(1)
    nodes.report(2)
    assert nodes.waits == ("host3 is down",)
    assert "`stackd node rm host3`" in encryption_view(nodes.cluster.view).hint
    nodes.cluster.remove_node(3)
    assert nodes.stage is SWITCHING


def test_a_check_can_be_cancelled_while_a_node_is_down() -> None:
    nodes = Nodes()
    nodes.cluster.crash(2)
    nodes.set(True)
    nodes.report(1)
    nodes.set(False)
    assert nodes.stage is OFF


def test_a_node_behind_nat_keeps_its_name_through_the_switch_and_takes_a_stable_one_with_its_next_address() -> None:
    nodes = Nodes("203.0.113.1", ROUTER)
    nodes.encrypt()
    assert host_of(nodes.status(2)) == ROUTER
    for address in ("198.51.100.51", "198.51.100.52"):
        nodes.addresses[2] = address
        nodes.report(2)
        assert host_of(nodes.status(2)) == nodes.status(2).tunnel_address == "240.83.0.2"


def test_nodes_behind_one_router_get_different_names() -> None:
    nodes = Nodes("203.0.113.1", ROUTER, ROUTER)
    nodes.encrypt()
    assert {host_of(nodes.status(number)) for number in (2, 3)} == {"240.83.0.2", ROUTER}


def test_a_downgraded_node_is_left_out_and_reported_and_does_not_prevent_turning_encryption_off() -> None:
    nodes = Nodes()
    nodes.encrypt()
    nodes.register(2, version="1.2.0", features=(*NETWORKS, f"{KEY}old"))
    assert (host_of(nodes.status(2)), nodes.problems) == ("", ["net.encryption.unsupported"])
    nodes.set(False)
    for _ in range(3):
        nodes.report(1)
    assert nodes.stage is OFF
    nodes.report(2)
    assert host_of(nodes.status(2)) == "203.0.113.2"


def test_a_new_key_waits_for_nodes_without_tasks_and_for_a_host_whose_daemon_is_stopped() -> None:
    nodes = Nodes("203.0.113.1", "203.0.113.2", "203.0.113.3")
    nodes.encrypt()
    nodes.cluster.submit(ReportNode(id=NodeId("node3"), state=NodeState.DOWN, host_answers=True))
    nodes.report(1, f"{NEXT}new-key")
    nodes.report(2, ready_feature(["new-key"]))
    assert active_key(nodes.status(1)) == "key-1"
    nodes.report(3, ready_feature(["new-key"]))
    assert active_key(nodes.status(1)) == "new-key"


@pytest.mark.parametrize(
    ("addresses", "warns"),
    [
        (("203.0.113.1", "203.0.113.2"), True),
        (("10.0.0.1", "203.0.113.2"), True),
        (("2001:db8::1", "2001:db8::2"), True),
        (("203.0.113.1",), False),
        (("10.0.0.1", "172.16.0.2", "192.168.0.3", "100.64.0.4"), False),
        (("fd00::1", "fd00::2"), False),
    ],
)
def test_clear_text_between_public_addresses_is_reported_until_a_user_decides(addresses: tuple[str, ...], warns: bool) -> None:
    nodes = Nodes(*addresses)
    assert nodes.problems == (["net.encryption.off"] if warns else [])
    nodes.set(False)
    assert nodes.problems == []
