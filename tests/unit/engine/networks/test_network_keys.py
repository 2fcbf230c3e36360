"""Tests that a node's new WireGuard key is activated once all its peers are ready for it."""

from __future__ import annotations

from stackd.base.ids import NodeId
from stackd.engine.admit.inputs import RenewNetworkKeys
from stackd.engine.state.networks.network_keys import KEY, NEXT, active_key, pending_key, ready_feature
from tests.support.builders.engine import TEST_USER, ToyCluster, settings
from tests.support.builders.network import a_network, a_spec_on

PRIVATE = a_network(driver_options=(("encrypted", ""),))
ENCRYPTS = "network:encrypted"


class EncryptedCluster:
    """A cluster of three nodes with tasks on an encrypted network."""

    def __init__(self, tasks: int = 3) -> None:
        self.cluster = ToyCluster(nodes=3)
        for number in (1, 2, 3):
            self.report_keys(number)
        self.cluster.deploy(("web", a_spec_on(PRIVATE.name), settings(tasks)), objects={"networks": (PRIVATE,)})
        self.cluster.settle()

    def report_keys(self, number: int, coming: str = "", ready: tuple[str, ...] = (), key: str = "") -> None:
        """Report a node's current key, its next key, and the peers' next keys that it is ready for."""
        words = [ENCRYPTS, f"{KEY}{key or f'key-{number}'}", *([f"{NEXT}{coming}"] if coming else []), ready_feature(ready)]
        self.cluster.describe_node(number, features=tuple(filter(None, words)))

    @property
    def keys(self) -> list[str]:
        return [active_key(self.cluster.view.node_statuses.get(NodeId(f"node{number}"))) for number in (1, 2, 3)]


def test_new_wireguard_key_is_activated_when_all_peers_are_ready() -> None:
    keyed = EncryptedCluster()
    keyed.report_keys(1, "new-key-1")
    keyed.report_keys(2, ready=("new-key-1",))
    assert keyed.keys == ["key-1", "key-2", "key-3"]
    keyed.report_keys(3, ready=("new-key-1",))
    assert keyed.keys == ["new-key-1", "key-2", "key-3"]
    keyed.report_keys(1, key="new-key-1")  # the node has switched to the new key
    assert keyed.keys == ["new-key-1", "key-2", "key-3"]
    assert not pending_key(keyed.cluster.view.node_statuses.get(NodeId("node1")))


def test_requested_key_rotation_activates_new_keys_on_all_nodes() -> None:
    keyed = EncryptedCluster()
    keyed.cluster.submit(RenewNetworkKeys(principal=TEST_USER))
    assert keyed.cluster.view.cluster is not None
    assert keyed.cluster.view.cluster.key_round == 1
    coming = [f"new-{number}-key" for number in (1, 2, 3)]
    for number in (1, 2, 3):
        keyed.report_keys(number, coming[number - 1], tuple(key for key in coming if key != coming[number - 1]))
    assert keyed.keys == coming


def test_key_activation_waits_for_an_unready_node_but_not_a_down_node() -> None:
    keyed = EncryptedCluster()
    keyed.report_keys(1, "new-key-1")
    keyed.cluster.new_leader()  # node states are unknown until the nodes register again
    keyed.report_keys(2, ready=("new-key-1",))
    assert keyed.keys[0] == "key-1"
    keyed.cluster.crash(3)
    assert keyed.keys[0] == "new-key-1"


def test_key_activation_ignores_nodes_without_tasks_on_encrypted_networks() -> None:
    keyed = EncryptedCluster(tasks=2)
    with_tasks = sorted(int(task.node_id.removeprefix("node")) for task in keyed.cluster.tasks())
    keyed.report_keys(with_tasks[0], "new-key")
    keyed.report_keys(with_tasks[1], ready=("new-key",))
    assert keyed.keys[with_tasks[0] - 1] == "new-key"
