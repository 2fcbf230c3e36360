"""Tests that a node's new WireGuard key is activated once all its peers are ready for it."""

from __future__ import annotations

from stackd.base.ids import NodeId
from stackd.engine.admit.inputs import RenewNetworkKeys
from stackd.engine.state.nodekeys import KEY, NEXT, key_of, next_key_of, ready_for
from tests.support.builders.engine import SOMEBODY, ToyCluster, settings
from tests.support.builders.network import a_network, joining

PRIVATE = a_network(driver_options=(("encrypted", ""),))
ENCRYPTS = "network:encrypted"


class Keyed:
    """A cluster of three nodes with tasks on an encrypted network."""

    def __init__(self, tasks: int = 3) -> None:
        self.cluster = ToyCluster(nodes=3)
        for number in (1, 2, 3):
            self.say(number)
        self.cluster.deploy(("web", joining(PRIVATE.name), settings(tasks)), objects={"networks": (PRIVATE,)})
        self.cluster.settle()

    def say(self, number: int, coming: str = "", ready: tuple[str, ...] = (), key: str = "") -> None:
        """Report a node's current key, its next key, and the peers' next keys that it is ready for."""
        words = [ENCRYPTS, f"{KEY}{key or f'key-{number}'}", *([f"{NEXT}{coming}"] if coming else []), ready_for(ready)]
        self.cluster.describe_node(number, features=tuple(filter(None, words)))

    @property
    def keys(self) -> list[str]:
        return [key_of(self.cluster.view.node_statuses.get(NodeId(f"node{number}"))) for number in (1, 2, 3)]


def test_new_wireguard_key_is_activated_when_all_peers_are_ready() -> None:
    keyed = Keyed()
    keyed.say(1, "new-key-1")
    keyed.say(2, ready=("new-key-1",))
    assert keyed.keys == ["key-1", "key-2", "key-3"]
    keyed.say(3, ready=("new-key-1",))
    assert keyed.keys == ["new-key-1", "key-2", "key-3"]
    keyed.say(1, key="new-key-1")  # the node has switched to the new key
    assert keyed.keys == ["new-key-1", "key-2", "key-3"]
    assert not next_key_of(keyed.cluster.view.node_statuses.get(NodeId("node1")))


def test_requested_key_rotation_activates_new_keys_on_all_nodes() -> None:
    keyed = Keyed()
    keyed.cluster.submit(RenewNetworkKeys(principal=SOMEBODY))
    assert keyed.cluster.view.cluster is not None
    assert keyed.cluster.view.cluster.key_round == 1
    coming = [f"new-{number}-key" for number in (1, 2, 3)]
    for number in (1, 2, 3):
        keyed.say(number, coming[number - 1], tuple(key for key in coming if key != coming[number - 1]))
    assert keyed.keys == coming


def test_key_activation_waits_for_an_unready_node_but_not_a_down_node() -> None:
    keyed = Keyed()
    keyed.say(1, "new-key-1")
    keyed.cluster.new_leader()  # node states are unknown until the nodes register again
    keyed.say(2, ready=("new-key-1",))
    assert keyed.keys[0] == "key-1"
    keyed.cluster.crash(3)
    assert keyed.keys[0] == "new-key-1"


def test_key_activation_ignores_nodes_without_tasks_on_encrypted_networks() -> None:
    keyed = Keyed(tasks=2)
    with_tasks = sorted(int(task.node_id.removeprefix("node")) for task in keyed.cluster.tasks())
    keyed.say(with_tasks[0], "new-key")
    keyed.say(with_tasks[1], ready=("new-key",))
    assert keyed.keys[with_tasks[0] - 1] == "new-key"
