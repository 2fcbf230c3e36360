"""Tests of scheduling through the whole engine: node accounting and the handling of pending tasks."""

from __future__ import annotations

from collections import Counter

import msgspec
import pytest

from stackd.base.time import MINUTE
from stackd.engine.admit.inputs import Wake
from stackd.engine.schedule.spread import FAILURE_THRESHOLD
from stackd.engine.state.model import Task
from stackd.engine.state.task_state import TaskState
from stackd.engine.step import step
from stackd.spec.stack import (
    GenericResource,
    NetworkAttachment,
    NetworkSpec,
    Placement,
    Port,
    PublishMode,
    Resources,
    TaskSpec,
    UpdateConfig,
    UpdateOrder,
)
from tests.support.builders.engine import BAD, FLAPPING, ToyCluster, a_description, a_spec, settings

CORE = 10**9


def wanting_gpus(number: int, image: str = "v1") -> TaskSpec:
    return a_spec(image, reservations=Resources(generic=(GenericResource(kind="gpu", amount=number),)))


def with_gpus(cluster: ToyCluster, number: int, *names: str) -> None:
    """Register a node with the given named GPUs."""
    resources = a_description(number).resources
    generic = (GenericResource(kind="gpu", names=names),) if names else ()
    cluster.describe_node(number, resources=msgspec.structs.replace(resources, generic=generic))


def gpus(cluster: ToyCluster) -> list[str]:
    """Return the GPU names of the running tasks, with one entry per use."""
    return sorted(name for task in cluster.running() for one in task.generic for name in one.names)


def fail(cluster: ToyCluster) -> None:
    """Wait for a running task and report it as failed."""
    cluster.until(lambda: bool(cluster.running()))
    cluster.report(cluster.running()[0], TaskState.FAILED, error="gone")


def nodes_of(tasks: list[Task]) -> Counter[str]:
    return Counter(task.node_id for task in tasks)


def spread(cluster: ToyCluster, number: int, rack: str) -> None:
    node = cluster.view.nodes.get(f"node{number}")
    assert node is not None
    cluster.put(msgspec.structs.replace(node, labels=(("rack", rack),)))


# Generic resources.


def test_named_gpu_is_never_assigned_to_two_live_tasks() -> None:
    cluster = ToyCluster()
    with_gpus(cluster, 1, "a", "b", "c")
    cluster.run(wanting_gpus(1), settings(4))
    cluster.rounds(5)
    assert gpus(cluster) == ["a", "b", "c"]
    waiting = next(task for task in cluster.live() if not task.node_id)
    assert cluster.view.status_of(waiting.id).reason == "schedule.resources"


def test_named_gpu_is_freed_when_its_task_stops() -> None:
    cluster = ToyCluster()
    with_gpus(cluster, 1, "a")
    cluster.run(wanting_gpus(1), settings(2))
    cluster.rounds(5)
    first = cluster.running()[0]
    cluster.run(wanting_gpus(1), settings(1))
    cluster.settle()
    cluster.report(first, TaskState.FAILED, error="gone")
    cluster.settle()
    assert gpus(cluster) == ["a"]


def test_gpu_assignments_survive_a_leader_change() -> None:
    cluster = ToyCluster()
    with_gpus(cluster, 1, "a", "b")
    cluster.run(wanting_gpus(1), settings(1))
    cluster.settle()
    cluster.restore()
    with_gpus(cluster, 1, "a", "b")
    cluster.run(wanting_gpus(1), settings(2))
    cluster.settle()
    assert gpus(cluster) == ["a", "b"]


def test_update_reuses_the_gpus_of_replaced_tasks() -> None:
    cluster = ToyCluster()
    with_gpus(cluster, 1, "a", "b")
    cluster.run(wanting_gpus(1), settings(2))
    cluster.settle()
    cluster.run(wanting_gpus(1, "v2"), settings(2))
    cluster.settle()
    assert cluster.images() == ["v2", "v2"]
    assert gpus(cluster) == ["a", "b"]


def test_replacement_does_not_inherit_a_gpu_the_node_has_lost() -> None:
    cluster = ToyCluster()
    with_gpus(cluster, 1, "a", "b")
    cluster.run(wanting_gpus(1), settings(1))
    cluster.settle()
    assert gpus(cluster) == ["a"]
    with_gpus(cluster, 1, "b")
    cluster.run(wanting_gpus(1, "v2"), settings(1))
    cluster.settle()
    assert (cluster.images(), gpus(cluster)) == (["v2"], ["b"])


# Filters that depend on other tasks.


def test_max_replicas_per_node_holds_during_a_start_first_update() -> None:
    cluster = ToyCluster(nodes=3)
    update = UpdateConfig(monitor_ns=0, order=UpdateOrder.START_FIRST)
    for image in ("v1", "v2"):
        cluster.run(a_spec(image, placement=Placement(max_per_node=1)), settings(2, update=update))
        cluster.settle()
        assert max(nodes_of(cluster.running()).values()) == 1
    assert cluster.images() == ["v2", "v2"]


def test_replicas_above_the_per_node_limit_are_pending_with_the_reason() -> None:
    cluster = ToyCluster(nodes=2)
    cluster.run(a_spec(placement=Placement(max_per_node=1)), settings(3))
    cluster.rounds(5)
    (waiting,) = [task for task in cluster.live() if not task.node_id]
    assert (
        cluster.view.status_of(waiting.id).error
        == "no suitable node (max replicas per node limit exceeded on 2 nodes): at most 1 per node"
    )
    cluster.join(3)
    cluster.settle()


def test_a_host_port_is_used_once_per_node() -> None:
    cluster = ToyCluster(nodes=2)
    port = Port(target=80, published=8080, mode=PublishMode.HOST)
    cluster.run(a_spec(ports=(port,)), settings(3))
    cluster.rounds(5)
    assert nodes_of(cluster.running()) == {"node1": 1, "node2": 1}
    cluster.join(3)
    cluster.settle()


def test_shared_ingress_port_allows_a_start_first_update_on_a_capable_node() -> None:
    cluster = ToyCluster(nodes=2)
    cluster.describe_node(1, features=("ports-map", "ports-shared"))
    port = Port(target=80, published=8080)
    start_first = UpdateConfig(order=UpdateOrder.START_FIRST)
    cluster.run(a_spec(ports=(port,)), settings(4, update=start_first))
    cluster.settle()
    assert nodes_of(cluster.running()) == {"node1": 3, "node2": 1}
    cluster.run(a_spec("v2", ports=(port,)), settings(4, update=start_first))
    cluster.settle()
    assert nodes_of(cluster.running()) == {"node1": 3, "node2": 1}
    assert not [event for event in cluster.view.events.values() if event.kind == "rollout.gave_way"]


def test_task_on_a_plugin_network_runs_on_the_node_with_the_plugin() -> None:
    cluster = ToyCluster(nodes=2)
    cluster.describe_node(1, features=("ports-map", "network:bridge"))
    cluster.describe_node(2, features=("ports-map", "network:bridge", "network:weave"))
    spec = a_spec(networks=(NetworkAttachment(network="shop_mesh"),))
    network = NetworkSpec(name="shop_mesh", driver="weave")
    cluster.deploy(("web", spec, settings(2)), objects={"networks": (network,)})
    assert nodes_of(cluster.live()) == {"node2": 2}


def test_spread_over_racks_is_kept_through_updates() -> None:
    cluster = ToyCluster(nodes=4)
    for number, rack in ((1, "a"), (2, "b"), (3, "b"), (4, "b")):
        spread(cluster, number, rack)
    placement = Placement(spread=("node.labels.rack",))
    for image in ("v1", "v2"):
        cluster.run(a_spec(image, placement=placement), settings(6))
        cluster.settle()
        assert nodes_of(cluster.running()) == {"node1": 3, "node2": 1, "node3": 1, "node4": 1}


# Failures and pending tasks.


def test_five_failures_on_a_node_send_the_next_task_elsewhere() -> None:
    cluster = ToyCluster(nodes=1)
    cluster.run(a_spec(FLAPPING), settings(1))
    cluster.until(lambda: cluster.event_kinds().count("task.failed") >= 6)
    cluster.join(2)
    cluster.until(lambda: bool(cluster.live()) and cluster.live()[-1].node_id == "node2")


def test_repeatedly_failing_node_is_used_if_there_is_no_other() -> None:
    cluster = ToyCluster(nodes=1)
    cluster.run(a_spec(BAD), settings(1))
    cluster.until(lambda: cluster.event_kinds().count("task.rejected") >= 7)
    assert nodes_of([task for task in cluster.tasks() if task.node_id]).keys() == {"node1"}


@pytest.mark.parametrize(("minutes", "node"), [(4, "node2"), (6, "node1")])
def test_a_failure_counts_against_its_node_for_five_minutes(minutes: int, node: str) -> None:
    cluster = ToyCluster(nodes=1)
    cluster.run(a_spec(), settings(1))
    for _ in range(FAILURE_THRESHOLD - 1):
        fail(cluster)
    cluster.round(after_ns=minutes * MINUTE)
    cluster.join(2)
    fail(cluster)
    assert cluster.live()[0].node_id == node


def test_node_failure_counts_survive_a_leader_change() -> None:
    cluster = ToyCluster(nodes=1)
    cluster.run(a_spec(FLAPPING), settings(1))
    cluster.until(lambda: cluster.event_kinds().count("task.failed") >= 6)
    cluster.restore()
    cluster.join(1)
    cluster.join(2)
    cluster.until(lambda: bool(cluster.live()) and cluster.live()[-1].node_id == "node2")


def test_pending_task_is_scheduled_in_the_transaction_that_adds_a_suitable_node() -> None:
    cluster = ToyCluster(nodes=1)
    cluster.run(a_spec(placement=Placement(constraints=("node.labels.disk == ssd",))), settings(1))
    assert not cluster.live()[0].node_id
    cluster.join(2, labels={"disk": "ssd"})
    assert cluster.live()[0].node_id == "node2"


def test_pending_task_message_is_written_only_when_it_changes() -> None:
    cluster = ToyCluster(nodes=1)
    cluster.run(a_spec(reservations=Resources(nano_cpus=100 * CORE)), settings(2))
    services = tuple(row.id for row in cluster.view.services.values())
    assert step(cluster.view, [Wake(services=services)], cluster.now, cluster.entropy).transaction is None
    before = cluster.view.status_of(cluster.live()[0].id)
    cluster.join(2)
    after = cluster.view.status_of(cluster.live()[0].id)
    assert (before.error, after.error) == (
        "no suitable node (insufficient resources on 1 node): the task reserves 100 CPUs (the largest node has 8 CPUs)",
        "no suitable node (insufficient resources on 2 nodes): the task reserves 100 CPUs (the largest node has 8 CPUs)",
    )
    assert after.at == before.at


def test_task_larger_than_any_node_stays_pending_with_the_reason() -> None:
    cluster = ToyCluster(nodes=3)
    cluster.run(a_spec(reservations=Resources(memory_bytes=1 << 50)), settings(1))
    cluster.rounds(20)
    assert cluster.health().message == (
        "shop_web.1: no suitable node (insufficient resources on 3 nodes): "
        "the task reserves 1024TiB of memory (the largest node has 32GiB of memory)"
    )


def test_reservation_of_a_stopping_task_is_held_until_it_has_stopped() -> None:
    cluster = ToyCluster(nodes=1, cpus=2)
    cluster.run(a_spec(reservations=Resources(nano_cpus=2 * CORE)), settings(1))
    cluster.settle()
    cluster.deploy(
        ("web", a_spec(reservations=Resources(nano_cpus=2 * CORE)), settings(0)),
        ("late", a_spec(reservations=Resources(nano_cpus=CORE)), settings(1)),
    )
    assert not cluster.live("shop_late")[0].node_id
    cluster.settle()
    assert cluster.running("shop_late")


def test_replacement_for_a_drained_task_stays_pending_without_a_suitable_node() -> None:
    cluster = ToyCluster(nodes=2)
    cluster.run(a_spec(placement=Placement(max_per_node=1)), settings(2))
    cluster.settle()
    cluster.drain(1)
    cluster.rounds(8)
    assert nodes_of(cluster.running()) == {"node2": 1}
    assert any("max replicas per node" in cluster.view.status_of(task.id).error for task in cluster.live())


def test_tcp_and_udp_host_ports_with_the_same_number_are_tracked_separately() -> None:
    cluster = ToyCluster()
    tcp, udp = (Port(target=53, published=53, protocol=protocol, mode=PublishMode.HOST) for protocol in ("tcp", "udp"))
    cluster.deploy(("tcp", a_spec(ports=(tcp,)), settings()), ("udp", a_spec(ports=(udp,)), settings()))
    cluster.settle()
    cluster.deploy(("both", a_spec(ports=(tcp, udp)), settings()), stack="late")
    assert [task.node_id for task in cluster.live("late_both")] == [""]


def test_only_one_of_two_services_gets_the_last_free_cpu() -> None:
    cluster = ToyCluster(nodes=1, cpus=1)
    spec = a_spec(reservations=Resources(nano_cpus=CORE))
    cluster.deploy(("one", spec, settings(1)), ("two", spec, settings(1)))
    placed = [bool(cluster.live(name)[0].node_id) for name in ("shop_one", "shop_two")]
    assert sorted(placed) == [False, True]
