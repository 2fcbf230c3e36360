"""The messages for nodes while the cluster encrypts all of the tasks' traffic."""

from __future__ import annotations

from msgspec.structs import replace

from stackd.api.agent.messages import CLUSTER_NETWORKS_FEATURE, OVERLAY_FEATURE, NodeConfig
from stackd.api.agent.networks import ROUTING_MESH_FEATURE
from stackd.base.ids import NodeId
from stackd.base.levels import FEATURE_LEVEL
from stackd.base.records import encode
from stackd.engine.state.model import Cluster, Row
from stackd.engine.state.networks.network_keys import KEY
from stackd.engine.state.status import NodeStatus
from stackd.engine.state.store import Store, Transaction
from stackd.engine.state.values import NodeDescription, NodeState
from stackd.engine.state.values.tunnel_stage import TUNNEL_PATH, TunnelStage
from stackd.manager.networks.node_updates import NetworkDirectory, NodeNetworkUpdates
from stackd.manager.networks.routing_mesh import MeshPorts
from stackd.manager.networks.subscriptions import NetworkSubscriptions
from stackd.manager.networks.tunnel_hosts import with_encryption
from stackd.net.desired_state import NodeNetworks
from stackd.net.probes.paths import OVERLAY, ProbePeers
from stackd.net.routing_mesh.desired_state import NO_MESH, destinations_of, merge_mesh_update
from tests.support.builders.manager import NOW

HERE = NodeId("n1")


def a_node(number: int, **fields) -> NodeStatus:
    features = (CLUSTER_NETWORKS_FEATURE, OVERLAY_FEATURE, ROUTING_MESH_FEATURE, f"{KEY}key{number}")
    description = NodeDescription(hostname=f"n{number}", features=features)
    status = NodeStatus(id=NodeId(f"n{number}"), state=NodeState.READY, at=NOW, description=description)
    return replace(status, **{"address": f"192.0.2.{number}", "tunnel_address": f"240.83.0.{number}"} | fields)


def a_cluster(stage: TunnelStage) -> Cluster:
    return Cluster(id="cluster", created_at=NOW, feature_level=FEATURE_LEVEL, encrypts_traffic=True, tunnel_stage=stage)


class FirstNode:
    """The first of two nodes, with the state that it has received. It has no task."""

    def __init__(self, stage: TunnelStage) -> None:
        self._store = Store()
        self._write(a_cluster(stage), a_node(1), a_node(2))
        self._directory = NetworkDirectory(self._store.view)
        self._updates = NodeNetworkUpdates(self._store.view, HERE, self._directory)
        self._ports = MeshPorts(self._store.view)
        self.networks: NodeNetworks = self._updates.complete()
        self.mesh = merge_mesh_update(NO_MESH, self._ports.message(HERE))

    def _write(self, *rows: Row):
        return self._store.apply(self._store.index + 1, encode(Transaction(now=NOW, puts=rows, deletes=())))

    def after(self, *rows: Row) -> None:
        changes = self._write(*rows)
        changed = self._directory.notice(changes)
        if HERE in NetworkSubscriptions().recipients(changed, [HERE]) and self._updates.mark(changed):
            self.networks = self._updates.changes([])
        if ports := self._ports.notice(changes):
            self.mesh = merge_mesh_update(self.mesh, self._ports.message(HERE, ports))

    @property
    def probes(self) -> ProbePeers:
        config = NodeConfig(probe_peers=ProbePeers(here="192.0.2.1", hosts=("192.0.2.2",)))
        return with_encryption(self._store.view, config, self._directory.endpoints.tunnel).probe_peers


def test_the_mesh_and_the_probes_move_into_the_tunnel_only_after_the_check() -> None:
    node = FirstNode(TunnelStage.CHECKING)
    assert [peer.tunnel.address for peer in node.networks.peers] == ["240.83.0.1", "240.83.0.2"]
    assert destinations_of(node.mesh) == {"192.0.2.2": "192.0.2.2"}
    assert node.probes.destination(OVERLAY, "192.0.2.2") == "192.0.2.2"
    assert node.probes.destination(TUNNEL_PATH, "192.0.2.2") == "240.83.0.2"
    node.after(a_cluster(TunnelStage.SWITCHING))
    assert node.networks.tunnel_stage is TunnelStage.SWITCHING
    assert destinations_of(node.mesh) == {"192.0.2.2": "240.83.0.2"}
    assert node.probes.destination(OVERLAY, "192.0.2.2") == "240.83.0.2"


def test_a_new_address_behind_nat_changes_only_the_endpoint() -> None:
    node = FirstNode(TunnelStage.ON)
    for address in ("198.51.100.1", "198.51.100.2"):
        node.after(a_node(2, address=address, is_named_by_tunnel=True))
        assert (node.networks.peers[1].host, node.networks.peers[1].endpoint) == ("240.83.0.2", address)
        assert destinations_of(node.mesh) == {"240.83.0.2": "240.83.0.2"}


def test_a_node_with_an_ipv6_address_has_one_inside_the_tunnel_too() -> None:
    node = FirstNode(TunnelStage.ON)
    node.after(a_node(2, address="2001:db8::2"))
    assert node.networks.peers[1].tunnel.address.startswith("fd53:")
