"""Tests of each scheduler filter and its failure message (semantics 12.3, 13)."""

from __future__ import annotations

from collections import Counter
from typing import Any

import msgspec
import pytest

from stackd.engine.schedule.placement import NodeInfo, ReusableResources
from stackd.engine.state.indexes.ledger import is_schedulable
from stackd.engine.state.values import Availability, NodeState
from stackd.spec.stack import ContainerSpec, GenericResource, LogDriver, Mount, MountType, Placement, Resources, TaskSpec
from tests.support.builders.scheduler import a_group, a_node, a_spec, a_task, listeners, place


def spec(**fields: Any) -> TaskSpec:
    return msgspec.structs.replace(a_spec(), **fields)


def running(**container: Any) -> TaskSpec:
    return spec(container=ContainerSpec(image="app", **container))


def wanting(kind: str, amount: int) -> TaskSpec:
    return spec(reservations=Resources(generic=(GenericResource(kind=kind, amount=amount),)))


def offering(name: str, *generic: GenericResource, **fields: Any) -> NodeInfo:
    node = a_node(name, **fields)
    node.available = msgspec.structs.replace(node.available, generic=generic)
    return node


def placements_by_node(wanted: TaskSpec, *nodes: NodeInfo, tasks: int = 1) -> Counter[str]:
    return Counter(place(a_group(tasks, wanted), nodes, {}).assigned.values())


def failure_of(wanted: TaskSpec, *nodes: NodeInfo) -> tuple[str, str]:
    group = a_group(1, wanted)
    failure = place(group, nodes, {}).unplaced[group.tasks[0].id]
    return failure.code, failure.message


# Schedulable nodes.


@pytest.mark.parametrize(
    "fields",
    [
        {"state": NodeState.DOWN},
        {"state": NodeState.UNKNOWN},
        {"state": NodeState.DISCONNECTED},
        {"availability": Availability.PAUSE},
        {"availability": Availability.DRAIN},
        {"executors": ()},
    ],
)
def test_unavailable_node_is_not_schedulable(fields: dict[str, Any]) -> None:
    closed = a_node("n1", **fields)
    assert not is_schedulable(closed.node, closed.status)
    assert place(a_group(1), [closed], {}).assigned == {}


def test_ready_active_node_with_an_executor_is_schedulable() -> None:
    node = a_node()
    assert is_schedulable(node.node, node.status)
    assert not is_schedulable(None, node.status)
    assert not is_schedulable(node.node, None)


# Generic resources.


def test_counted_generic_resource_is_assigned_until_exhausted() -> None:
    node = offering("n1", GenericResource(kind="gpu", amount=5))
    group = a_group(3, wanting("gpu", 2))
    result = place(group, [node], {})
    assert len(result.assigned) == 2
    assert set(result.given.values()) == {(GenericResource(kind="gpu", amount=2),)}


def test_named_generic_resources_are_assigned_in_order_to_one_task_each() -> None:
    node = offering("n1", GenericResource(kind="gpu", names=("a", "b", "c")))
    group = a_group(3, wanting("gpu", 1))
    given = place(group, [node], {}).given
    assert sorted(one.names for generic in given.values() for one in generic) == [("a",), ("b",), ("c",)]


def test_insufficient_generic_resources_are_reported_in_the_failure_message() -> None:
    assert failure_of(wanting("gpu", 2), offering("n1", GenericResource(kind="gpu", names=("a",)))) == (
        "schedule.resources",
        "no suitable node (insufficient resources on 1 node): the task reserves 2 gpu (the largest node has no gpu)",
    )
    assert failure_of(wanting("gpu", 1), a_node("n1"))[0] == "schedule.resources"


def with_all_in_use(name: str, *generic: GenericResource) -> NodeInfo:
    """Return a node that has the given generic resources, all of them reserved."""
    node = a_node(name)
    resources = Resources(generic=generic)
    node.status = msgspec.structs.replace(
        node.status, description=msgspec.structs.replace(node.status.description, resources=resources)
    )
    return node


def test_stop_first_replacement_reuses_the_named_resource_of_its_predecessor() -> None:
    gpu = GenericResource(kind="gpu", names=("a",))
    node = with_all_in_use("n1", gpu)
    held = Resources(generic=(gpu,))
    task = a_task(1)
    group = a_group([task, a_task(2)], wanting("gpu", 1))
    result = place(group, [node], {task.id: ReusableResources(node_id=node.id, resources=held)})
    assert result.given == {task.id: (GenericResource(kind="gpu", names=("a",)),)}
    assert len(result.unplaced) == 1


def test_replacement_does_not_inherit_a_resource_the_node_no_longer_has() -> None:
    gone, left = GenericResource(kind="gpu", names=("a",)), GenericResource(kind="gpu", names=("b",))
    for offered in ((), (left,)):
        node = with_all_in_use("n1", *offered)
        task = a_task(1)
        result = place(
            a_group([task], wanting("gpu", 1)), [node], {task.id: ReusableResources(node.id, Resources(generic=(gone,)))}
        )
        assert list(result.unplaced) == [task.id]


# Executor, plugins, platform, volumes.


def test_task_is_scheduled_on_a_node_with_its_requested_executor() -> None:
    nodes = a_node("n1", executors=("docker",)), a_node("n2", executors=("docker", "process"))
    assert placements_by_node(spec(executor="process"), *nodes) == {"n2": 1}
    assert failure_of(spec(executor="process"), nodes[0])[0] == "schedule.executor_missing"


@pytest.mark.parametrize(
    ("wanted", "word"),
    [
        (running(mounts=(Mount(type=MountType.VOLUME, source="data", target="/data", driver="nfs"),)), "volume:nfs"),
        (spec(log=LogDriver(name="gelf")), "log:gelf"),
    ],
)
def test_plugin_filter_rejects_nodes_that_list_plugins_but_not_the_driver(wanted: TaskSpec, word: str) -> None:
    kind = word.partition(":")[0]
    has, lacks = a_node("n1", features=(word, f"{kind}:local")), a_node("n2", features=(f"{kind}:local",))
    latest, silent = a_node("n3", features=(f"{word}:latest",)), a_node("n4", features=())
    assert set(placements_by_node(wanted, has, lacks, latest, silent, tasks=6)) == {"n1", "n3", "n4"}
    assert failure_of(wanted, lacks) == ("schedule.plugin", f"no suitable node (missing plugin on 1 node): {word}")


def test_plugin_filter_ignores_features_that_only_resemble_a_plugin_prefix() -> None:
    assert placements_by_node(spec(log=LogDriver(name="gelf")), a_node("n1", features=("login", "logs"))) == {"n1": 1}


def test_built_in_volume_and_log_drivers_need_no_plugin() -> None:
    mount = Mount(type=MountType.VOLUME, source="data", target="/data", driver="local")
    assert placements_by_node(running(mounts=(mount,)), a_node("n1", features=("volume:other",))) == {"n1": 1}
    assert placements_by_node(spec(log=LogDriver(name="none")), a_node("n1", features=("log:other",))) == {"n1": 1}


def test_task_is_scheduled_on_a_node_with_its_network_driver() -> None:
    group = a_group(1)
    wanting_weave = type(group)(service=group.service, spec=group.spec, tasks=group.tasks, network_drivers=("weave",))
    nodes = [a_node("n1", features=("network:weave",)), a_node("n2", features=("network:bridge",))]
    assert set(place(wanting_weave, nodes, {}).assigned.values()) == {"n1"}


@pytest.mark.parametrize(
    ("platform", "arch", "fits"),
    [
        ("linux/amd64", "x86_64", True),
        ("linux/arm64/v8", "aarch64", True),
        ("linux/aarch64", "arm64", True),
        ("linux", "riscv64", True),
        ("linux/arm64", "amd64", False),
        ("windows/amd64", "amd64", False),
        ("linux/amd64", "", False),
        ("", "", True),
    ],
)
def test_platform_filter_accepts_architecture_aliases(platform: str, arch: str, fits: bool) -> None:
    node = a_node("n1")
    node.status = msgspec.structs.replace(node.status, description=msgspec.structs.replace(node.status.description, arch=arch))
    assert bool(placements_by_node(running(platform=platform), node)) is fits
    if not fits:
        assert (
            failure_of(running(platform=platform), node)[1] == f"no suitable node (unsupported platform on 1 node): {platform}"
        )


def test_cluster_volumes_need_a_node_that_can_attach_them() -> None:
    wanted = running(mounts=(Mount(type=MountType.CLUSTER, source="data", target="/data"),))
    assert placements_by_node(wanted, a_node("n1", features=("cluster-volumes",)), a_node("n2")) == {"n1": 1}
    assert failure_of(wanted, a_node("n2"))[0] == "schedule.volumes"


# Replicas per node.


def at_most(number: int) -> TaskSpec:
    return spec(placement=Placement(max_per_node=number))


def test_max_replicas_per_node_leaves_excess_tasks_unplaced() -> None:
    nodes = [a_node(f"n{i}") for i in range(3)]
    result = place(a_group(8, at_most(2)), nodes, {})
    assert Counter(result.assigned.values()) == {"n0": 2, "n1": 2, "n2": 2}
    assert {failure.code for failure in result.unplaced.values()} == {"schedule.max_per_node"}


def test_stop_first_replacement_does_not_count_against_max_replicas_per_node() -> None:
    node = a_node("n1", tasks_of_service=1, tasks_total=1, slots_of_service=1)
    task = a_task(1)
    result = place(a_group([task, a_task(2)], at_most(1)), [node], {task.id: ReusableResources(node_id=node.id)})
    assert result.assigned == {task.id: "n1"}


def test_tasks_being_replaced_still_block_new_replicas_under_max_per_node() -> None:
    nodes = [a_node("n1", tasks_of_service=1, slots_of_service=1), a_node("n2", tasks_of_service=1, slots_of_service=1)]
    first, second = a_task(1), a_task(2)
    discounts = {first.id: ReusableResources(node_id=nodes[0].id), second.id: ReusableResources(node_id=nodes[1].id)}
    result = place(a_group([first, second, a_task(3)], at_most(1)), nodes, discounts)
    assert set(result.assigned) == {first.id, second.id}


def test_start_first_replacement_counts_against_max_replicas_per_node() -> None:
    node = a_node("n1", tasks_of_service=1, slots_of_service=1)
    assert not place(a_group(1, at_most(1)), [node], {}).assigned


# Failure messages.


def test_failure_message_lists_the_filter_with_most_rejected_nodes_first() -> None:
    nodes = [
        a_node("n1", state=NodeState.DOWN),
        a_node("n2", availability=Availability.PAUSE),
        a_node("n3", used_ports={("tcp", 80)}),
    ]
    assert failure_of(a_spec(ports=listeners(80)), *nodes) == (
        "schedule.no_node",
        "no suitable node (2 nodes not available for new tasks; published port already in use on 1 node): "
        "1 down, 1 paused; 80/tcp, which can be bound only once per node",
    )
