"""Tests that tasks on an encrypted network are scheduled on nodes that support encryption, if there are any."""

from __future__ import annotations

import msgspec

from stackd.engine.admit.inputs import RegisterNode
from tests.support.builders.engine import ToyCluster, settings
from tests.support.builders.network import a_network, a_spec_on

PRIVATE = a_network(driver_options=(("encrypted", ""),))


def nodes_used(encrypting: int) -> int:
    """Return how many of three nodes get some of six tasks when the first `encrypting` nodes support encryption."""
    cluster = ToyCluster(nodes=3)
    for number, status in enumerate(list(cluster.view.node_statuses.values())):
        words = ("network:overlay", *(["network:encrypted"] if number < encrypting else []))
        cluster.submit(RegisterNode(id=status.id, description=msgspec.structs.replace(status.description, features=words)))
    cluster.deploy(("web", a_spec_on(PRIVATE.name), settings(6)), objects={"networks": (PRIVATE,)})
    cluster.settle()
    return len({task.node_id for task in cluster.view.tasks.values()})


def test_encrypted_network_tasks_avoid_nodes_without_encryption() -> None:
    assert nodes_used(encrypting=2) == 2


def test_encrypted_network_tasks_use_all_nodes_if_none_supports_encryption() -> None:
    assert nodes_used(encrypting=0) == 3
