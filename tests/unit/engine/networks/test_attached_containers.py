"""Tests of address allocation and release for standalone containers attached to cluster networks."""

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
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import Principal, PrincipalKind
from stackd.spec.stack import ExternalKind, NetworkSpec
from tests.support.builders.engine import TEST_USER, ToyCluster, a_description
from tests.support.builders.network import a_network, addresses_in_use, run_on, status_of

FRONT = a_network(subnet="10.9.0.0/29", attachable=True)
"""An attachable network with five usable addresses."""


def attach(cluster: ToyCluster, container: str, *, network: str = FRONT.name, node: str = "node1") -> Reply:
    name = container.partition("-")[0]
    return cluster.submit(
        AttachContainer(network=network, container=TaskId(container), name=name, node_id=NodeId(node), principal=TEST_USER)
    )


def detach(cluster: ToyCluster, container: str, *, network: str = FRONT.name, node: str = "node1") -> Reply:
    return cluster.submit(DetachContainer(network=network, container=container, node_id=NodeId(node), principal=TEST_USER))


def report_container(cluster: ToyCluster, container: str, state: TaskState, node: str = "node1") -> None:
    status = TaskStatus(id=TaskId(container), state=state, at=Instant(0))
    cluster.submit(ReportTasks(node_id=NodeId(node), statuses=(status,)))


def make(cluster: ToyCluster, spec: NetworkSpec) -> None:
    assert isinstance(cluster.submit(CreateNetwork(spec=spec, principal=TEST_USER)), Applied)


def test_attached_container_holds_its_address_until_detached() -> None:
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


def test_waiting_task_gets_the_address_of_a_detached_container() -> None:
    cluster = ToyCluster()
    run_on(cluster, FRONT)
    attach(cluster, "shell-1")
    run_on(cluster, FRONT, replicas=4)
    cluster.rounds(10)
    assert not cluster.health("shop_web").converged
    detach(cluster, "shell-1", network="")
    cluster.settle()


def test_container_address_is_freed_when_the_container_or_its_node_is_removed() -> None:
    cluster = ToyCluster(nodes=2)
    make(cluster, FRONT)
    attach(cluster, "shell-1")
    report_container(cluster, "shell-1", TaskState.REMOVE, node="node2")
    report_container(cluster, "shell-1", TaskState.COMPLETE)
    assert [attached.runs for attached in cluster.view.guests.values()] == [False]
    report_container(cluster, "shell-1", TaskState.RUNNING)
    assert [attached.runs for attached in cluster.view.guests.values()] == [True]
    report_container(cluster, "shell-1", TaskState.REMOVE)
    assert not list(cluster.view.guests.values())
    attach(cluster, "shell-2", node="node2")
    cluster.remove_node(2)
    assert not cluster.view.ledger.addresses.count_in_use(status_of(cluster.view, FRONT.name).id)


def test_network_is_kept_while_a_container_is_attached() -> None:
    cluster = ToyCluster()
    run_on(cluster, FRONT)
    cluster.settle()
    attach(cluster, "shell-1")
    cluster.submit(RemoveStack(name="shop", principal=TEST_USER))
    cluster.rounds(10)
    assert FRONT.name in cluster.view.networks
    refused = cluster.submit(RemoveObject(kind=ExternalKind.NETWORK, name=FRONT.name, principal=TEST_USER))
    assert isinstance(refused, Rejected)
    assert "shell is using it" in refused.message
    detach(cluster, "shell-1")
    assert FRONT.name not in cluster.view.networks


@pytest.mark.parametrize(
    ("spec", "reason"),
    [
        (a_network(), "is not attachable"),
        (a_network(attachable=True, driver="bridge"), "is local to each node"),
        (a_network(attachable=True, driver_options=(("encrypted", ""),)), "does not support encryption"),
    ],
)
def test_attaching_to_an_unsuitable_network_is_rejected_with_the_reason(spec: NetworkSpec, reason: str) -> None:
    cluster = ToyCluster(nodes=2)
    other = a_description(2)
    cluster.describe_node(2, features=(*other.features, "network:encrypted"))
    make(cluster, spec)
    refused = attach(cluster, "shell-1")
    assert isinstance(refused, Rejected)
    assert reason in refused.message
    assert not list(cluster.view.guests.values())


def test_detach_by_ambiguous_name_prefers_the_container_on_the_local_node() -> None:
    cluster = ToyCluster(nodes=3)
    make(cluster, FRONT)
    for node in ("node1", "node2"):
        attach(cluster, f"shell-{node}", node=node)
    several = detach(cluster, "shell", node="node3")
    assert isinstance(several, Rejected)
    assert several.code == "network.attach.several"
    assert isinstance(detach(cluster, "shell", node="node2"), Applied)
    assert [attached.node_id for attached in cluster.view.guests.values()] == ["node1"]
    missing = detach(cluster, "nobody")
    assert isinstance(missing, Rejected)
    assert missing.code == "network.container.unknown"


def test_worker_cannot_detach_or_rename_the_container_of_another_node() -> None:
    cluster = ToyCluster()
    make(cluster, FRONT)
    attach(cluster, "db-1")
    before = list(cluster.view.guests.values())

    def as_node(name: str) -> dict:
        return {"network": FRONT.name, "node_id": NodeId(name), "principal": Principal(kind=PrincipalKind.NODE, name=name)}

    assert isinstance(cluster.submit(DetachContainer(container="db", **as_node("node2"))), Rejected)
    cluster.submit(AttachContainer(container=TaskId("db-1"), name="other", **as_node("node2")))
    assert list(cluster.view.guests.values()) == before
    cluster.submit(AttachContainer(container=TaskId("db-1"), name="other", **as_node("node1")))
    assert isinstance(cluster.submit(DetachContainer(container="other", **as_node("node1"))), Applied)


def test_attached_containers_survive_node_registration_and_snapshot_restore() -> None:
    cluster = ToyCluster()
    make(cluster, FRONT)
    attach(cluster, "shell-1")
    cluster.submit(RegisterNode(id=NodeId("node1"), description=a_description(1)))
    cluster.restore()
    assert len(list(cluster.view.guests.values())) == 1
