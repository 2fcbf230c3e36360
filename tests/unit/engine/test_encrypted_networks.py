"""Tasks of an encrypted network go where nodes can encrypt, if any can."""

from __future__ import annotations

import msgspec

from stackd.engine.admit.inputs import RegisterNode
from tests.support.builders.engine import ToyCluster, settings
from tests.support.builders.network import a_network, joining

PRIVATE = a_network(driver_options=(("encrypted", ""),))


def nodes_used(encrypting: int) -> int:
    """How many nodes get some of six tasks in a cluster of three, of which the first ones can encrypt."""
    cluster = ToyCluster(nodes=3)
    for number, status in enumerate(list(cluster.view.node_statuses.values())):
        words = ("network:overlay", *(["network:encrypted"] if number < encrypting else []))
        cluster.submit(RegisterNode(id=status.id, description=msgspec.structs.replace(status.description, features=words)))
    cluster.deploy(("web", joining(PRIVATE.name), settings(6)), objects={"networks": (PRIVATE,)})
    cluster.settle()
    return len({task.node_id for task in cluster.view.tasks.values()})


def test_nodes_that_cannot_encrypt_get_no_task_if_others_can() -> None:
    assert nodes_used(encrypting=2) == 2


def test_where_no_node_can_encrypt_all_go_on_as_before() -> None:
    assert nodes_used(encrypting=0) == 3
