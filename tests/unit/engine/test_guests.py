"""Containers that are no tasks, on networks of the cluster: who gets an address, and when it is free again."""

from __future__ import annotations

import pytest

from stackd.base.ids import NodeId, TaskId
from stackd.base.time import Instant
from stackd.engine.admit.inputs import (
    Applied,
    AttachContainer,
    CreateNetwork,
    DetachContainer,
    RegisterNode,
    Rejected,
    RemoveObject,
    RemoveStack,
    Reply,
    ReportTasks,
)
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.taskstate import TaskState
from stackd.spec.stack import ExternalKind, NetworkSpec
from tests.support.builders.engine import SOMEBODY, ToyCluster, a_description
from tests.support.builders.network import a_network, addresses_in_use, run_on, status_of

FRONT = a_network(subnet="10.9.0.0/29", attachable=True)
"""Five addresses beside the gateway."""


def attach(cluster: ToyCluster, container: str, *, network: str = FRONT.name, node: str = "node1") -> Reply:
    name = container.partition("-")[0]
    return cluster.submit(
        AttachContainer(network=network, container=TaskId(container), name=name, node_id=NodeId(node), principal=SOMEBODY)
    )


def detach(cluster: ToyCluster, container: str, *, network: str = FRONT.name, node: str = "node1") -> Reply:
    return cluster.submit(DetachContainer(network=network, container=container, node_id=NodeId(node), principal=SOMEBODY))


def say(cluster: ToyCluster, container: str, state: TaskState, node: str = "node1") -> None:
    status = TaskStatus(id=TaskId(container), state=state, at=Instant(0))
    cluster.submit(ReportTasks(node_id=NodeId(node), statuses=(status,)))


def make(cluster: ToyCluster, spec: NetworkSpec) -> None:
    assert isinstance(cluster.submit(CreateNetwork(spec=spec, principal=SOMEBODY)), Applied)


def test_a_container_has_its_address_to_itself_until_it_is_detached() -> None:
    cluster = ToyCluster()
    run_on(cluster, FRONT)
    assert isinstance(attach(cluster, "shell-1"), Applied)
    (own,) = cluster.view.guests.values()
    run_on(cluster, FRONT, replicas=3)
    assert own.attachments[0].v4 not in {text.partition(" ")[2] for text in addresses_in_use(cluster.view)}
    cluster.settle()

    refused = attach(cluster, "other-1")
    assert isinstance(refused, Rejected)
    assert refused.code == "allocate.address.exhausted"
    assert isinstance(detach(cluster, "shell"), Applied)
    assert isinstance(attach(cluster, "other-1"), Applied)
    assert attach(cluster, "other-1") == Applied(changed=False)


def test_a_task_that_waits_for_an_address_gets_that_of_a_detached_container() -> None:
    cluster = ToyCluster()
    run_on(cluster, FRONT)
    attach(cluster, "shell-1")
    run_on(cluster, FRONT, replicas=4)
    cluster.rounds(10)
    assert not cluster.health("shop_web").converged
    detach(cluster, "shell-1", network="")
    cluster.settle()


def test_a_container_that_is_gone_or_whose_node_is_gives_its_address_back() -> None:
    cluster = ToyCluster(nodes=2)
    make(cluster, FRONT)
    attach(cluster, "shell-1")
    say(cluster, "shell-1", TaskState.REMOVE, node="node2")
    say(cluster, "shell-1", TaskState.COMPLETE)
    assert [guest.runs for guest in cluster.view.guests.values()] == [False]
    say(cluster, "shell-1", TaskState.RUNNING)
    assert [guest.runs for guest in cluster.view.guests.values()] == [True]
    say(cluster, "shell-1", TaskState.REMOVE)
    assert not list(cluster.view.guests.values())
    attach(cluster, "shell-2", node="node2")
    cluster.remove_node(2)
    assert not cluster.view.ledger.addresses.population(status_of(cluster.view, FRONT.name).id)


def test_a_network_stays_as_long_as_a_container_is_on_it() -> None:
    cluster = ToyCluster()
    run_on(cluster, FRONT)
    cluster.settle()
    attach(cluster, "shell-1")
    cluster.submit(RemoveStack(name="shop", principal=SOMEBODY))
    cluster.rounds(10)
    assert FRONT.name in cluster.view.networks
    refused = cluster.submit(RemoveObject(kind=ExternalKind.NETWORK, name=FRONT.name, principal=SOMEBODY))
    assert isinstance(refused, Rejected)
    assert "shell is using it" in refused.message
    detach(cluster, "shell-1")
    assert FRONT.name not in cluster.view.networks


@pytest.mark.parametrize(
    ("spec", "reason"),
    [
        (a_network(), "only tasks"),
        (a_network(attachable=True, driver="bridge"), "another one on each node"),
        (a_network(attachable=True, driver_options=(("encrypted", ""),)), "can't encrypt"),
    ],
)
def test_who_can_not_join_hears_why(spec: NetworkSpec, reason: str) -> None:
    cluster = ToyCluster(nodes=2)
    other = a_description(2)
    cluster.describe_node(2, features=(*other.features, "network:encrypted"))
    make(cluster, spec)
    refused = attach(cluster, "shell-1")
    assert isinstance(refused, Rejected)
    assert reason in refused.message
    assert not list(cluster.view.guests.values())


def test_of_several_containers_with_a_name_that_of_the_node_is_meant() -> None:
    cluster = ToyCluster(nodes=3)
    make(cluster, FRONT)
    for node in ("node1", "node2"):
        attach(cluster, f"shell-{node}", node=node)
    several = detach(cluster, "shell", node="node3")
    assert isinstance(several, Rejected)
    assert several.code == "network.attach.several"
    assert isinstance(detach(cluster, "shell", node="node2"), Applied)
    assert [guest.node_id for guest in cluster.view.guests.values()] == ["node1"]
    missing = detach(cluster, "nobody")
    assert isinstance(missing, Rejected)
    assert missing.code == "network.container.unknown"


def test_managers_of_an_earlier_version_are_waited_for() -> None:
    cluster = ToyCluster(level=4)
    make(cluster, FRONT)
    refused = attach(cluster, "shell-1")
    assert isinstance(refused, Rejected)
    assert refused.code == "cluster.upgrading"


def test_a_node_that_registers_again_keeps_its_containers() -> None:
    cluster = ToyCluster()
    make(cluster, FRONT)
    attach(cluster, "shell-1")
    cluster.submit(RegisterNode(id=NodeId("node1"), description=a_description(1)))
    cluster.restore()
    assert len(list(cluster.view.guests.values())) == 1
