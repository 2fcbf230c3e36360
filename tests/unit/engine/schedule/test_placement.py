from __future__ import annotations

import time
from collections import Counter

import msgspec

from stackd.base.ids import NodeId
from stackd.engine.schedule.placement import NodeInfo, PlacementFailure, ReusableResources
from stackd.engine.state.values import Availability, NodeState
from stackd.spec.stack import ContainerSpec, Port, PublishMode, Resources
from tests.support.builders.scheduler import a_group, a_node, a_spec, a_task, listeners, place

MIB = 1 << 20


def failure_message(nodes: list[NodeInfo], **spec: object) -> str:
    return placement_failure(nodes, **spec).message


def placement_failure(nodes: list[NodeInfo], **spec: object) -> PlacementFailure:
    group = a_group(1, a_spec(**spec))  # type: ignore[arg-type]
    result = place(group, nodes, {})
    assert not result.assigned
    return result.unplaced[group.tasks[0].id]


def test_tasks_spread_evenly_over_equal_nodes() -> None:
    result = place(a_group(7), [a_node(f"n{i}") for i in range(3)], {})
    assert sorted(Counter(result.assigned.values()).values()) == [2, 2, 3]


def test_new_tasks_fill_the_least_loaded_nodes_first() -> None:
    nodes = [a_node("n1", tasks_of_service=3, tasks_total=3), a_node("n2"), a_node("n3", tasks_of_service=1, tasks_total=1)]
    result = place(a_group(5), nodes, {})
    assert Counter(result.assigned.values()) == {"n2": 3, "n3": 2}


def test_node_ranking_weighs_tasks_of_the_same_service_before_total_tasks() -> None:
    nodes = [a_node("n1", tasks_of_service=1, tasks_total=1), a_node("n2", tasks_of_service=0, tasks_total=40)]
    result = place(a_group(1), nodes, {})
    assert set(result.assigned.values()) == {"n2"}


def test_node_with_repeated_failures_of_the_spec_is_ranked_last() -> None:
    nodes = [a_node("n1", recent_failures=5), a_node("n2", tasks_of_service=9, tasks_total=9, recent_failures=4)]
    assert set(place(a_group(3), nodes, {}).assigned.values()) == {"n2"}


def test_failing_node_is_used_if_there_is_no_other() -> None:
    assert set(place(a_group(1), [a_node("n1", recent_failures=9)], {}).assigned.values()) == {"n1"}


def test_memory_reservations_never_exceed_node_capacity() -> None:
    nodes = [a_node("n1", memory=250 * MIB), a_node("n2", memory=100 * MIB)]
    group = a_group(5, a_spec(memory=100 * MIB))
    result = place(group, nodes, {})
    assert Counter(result.assigned.values()) == {"n1": 2, "n2": 1}
    assert {failure.message for failure in result.unplaced.values()} == {
        "no suitable node (insufficient resources on 2 nodes): the task reserves 100MiB of memory"
    }


def test_published_port_is_bound_once_per_node() -> None:
    group = a_group(3, a_spec(ports=listeners(80)))
    result = place(group, [a_node("n1"), a_node("n2")], {})
    assert sorted(result.assigned.values()) == ["n1", "n2"]
    assert [failure.code for failure in result.unplaced.values()] == ["schedule.port_in_use"]


def test_udp_port_in_use_does_not_block_the_same_tcp_port() -> None:
    node = a_node("n1", used_ports={("udp", 53)})
    assert place(a_group(1, a_spec(ports=[Port(target=53, published=53)])), [node], {}).assigned


SHARING = ("ports-map", "ports-shared")


def test_replicas_share_an_ingress_port_on_a_node_that_supports_sharing() -> None:
    group = a_group(3, a_spec(ports=listeners(80)))
    result = place(group, [a_node("n1", features=SHARING)], {})
    assert len(result.assigned) == 3


def test_ingress_port_is_shared_only_with_tasks_of_the_same_service() -> None:
    group = a_group(1, a_spec(ports=listeners(80)))
    assert not place(group, [a_node(features=SHARING, used_ports={("tcp", 80)})], {}).assigned
    assert place(group, [a_node(features=SHARING, used_ports={("tcp", 80)}, shared_ports={("tcp", 80)})], {}).assigned


def test_failure_message_explains_when_a_node_cannot_share_a_port() -> None:
    result = place(a_group(2, a_spec(ports=listeners(80))), [a_node()], {})
    (failure,) = result.unplaced.values()
    assert failure.message == (
        "no suitable node (published port already in use on 1 node): "
        "80/tcp, used by another task of the service on nodes that cannot share ports"
    )


def test_rootless_node_shares_and_remaps_ports_if_tasks_listen_on_the_port_it_assigns() -> None:
    node = a_node(features=("ports-told",))
    with_assigned_port = ContainerSpec(image="web:1", env=("PORT={{.Task.Port}}",))
    for ports, placed in ([Port(target=80, published=8080)], 0), (listeners(80), 1):
        spec = a_spec(ports=ports)
        assert len(place(a_group(3, spec), [node], {}).assigned) == placed
        assert len(place(a_group(3, msgspec.structs.replace(spec, container=with_assigned_port)), [node], {}).assigned) == 3


def test_host_mode_port_is_never_shared() -> None:
    group = a_group(2, a_spec(ports=[Port(target=80, published=80, mode=PublishMode.HOST)]))
    assert len(place(group, [a_node(features=SHARING)], {}).assigned) == 1


def test_port_without_a_published_number_never_conflicts() -> None:
    group = a_group(3, a_spec(ports=[Port(target=80)]))
    assert len(place(group, [a_node("n1")], {}).assigned) == 3


def test_tasks_scheduled_later_see_the_resources_reserved_by_earlier_tasks() -> None:
    nodes = [a_node("n1", cpus=1), a_node("n2", cpus=1)]
    first = place(a_group(1, a_spec(cpus=1), service="a"), nodes, {})
    second = place(a_group(1, a_spec(cpus=1), service="b"), nodes, {})
    assert sorted([*first.assigned.values(), *second.assigned.values()]) == ["n1", "n2"]


def test_failure_message_counts_rejected_nodes_per_filter() -> None:
    nodes = [
        a_node("n1", state=NodeState.DOWN),
        a_node("n2", availability=Availability.DRAIN),
        a_node("n3", memory=1),
    ]
    failure = placement_failure(nodes, memory=MIB)
    assert failure.message == (
        "no suitable node (2 nodes not available for new tasks; insufficient resources on 1 node): "
        "1 down, 1 drained; the task reserves 1MiB of memory (the largest node has 1B of memory)"
    )
    assert failure.code == "schedule.no_node"


def test_failure_message_lists_the_unsatisfied_constraints() -> None:
    wanted = ["node.role == worker", *(f"node.labels.{name} == yes" for name in "abcde")]
    assert failure_message([a_node("n1")], constraints=wanted).endswith(
        "not satisfied on 1 node): node.labels.a == yes, node.labels.b == yes, node.labels.c == yes and 2 more"
    )


def test_each_scheduler_filter_has_a_failure_message() -> None:
    other_port = [Port(target=80, published=8080)]
    assert "1 node not available for new tasks" in failure_message([a_node(state=NodeState.UNKNOWN)])
    assert "1 node not available for new tasks" in failure_message([a_node(availability=Availability.PAUSE)])
    assert "insufficient resources on 1 node" in failure_message([a_node(cpus=1)], cpus=2)
    assert "no executor available on 1 node" in failure_message([a_node(executors=())])
    assert "a published port can't be mapped to a different target port on 1 node" in failure_message(
        [a_node(features=())], ports=other_port
    )
    assert "scheduling constraints not satisfied on 1 node" in failure_message([a_node()], constraints=["node.role == manager"])
    assert "published port already in use on 1 node" in failure_message([a_node(used_ports={("tcp", 80)})], ports=listeners(80))


def test_failure_message_for_a_cluster_without_nodes() -> None:
    assert failure_message([]) == "no suitable node (no nodes are available)"


def test_placement_failure_flags_whether_freed_capacity_could_help() -> None:
    assert placement_failure([a_node(cpus=1)], cpus=2).lacks_room
    assert placement_failure(
        [a_node(state=NodeState.DOWN), a_node("n2", used_ports={("tcp", 80)})], ports=listeners(80)
    ).lacks_room
    assert not placement_failure([a_node(state=NodeState.DOWN)]).lacks_room
    assert not placement_failure([a_node(cpus=1)], cpus=2, constraints=["node.role == manager"]).lacks_room


def test_node_without_port_mapping_accepts_equal_published_and_target_ports() -> None:
    assert place(a_group(1, a_spec(ports=listeners(8080))), [a_node(features=())], {}).assigned


def test_a_preassigned_task_is_confirmed_on_its_node() -> None:
    tasks = [a_task(0, node="n1"), a_task(0, node="n2")]
    result = place(a_group(tasks), [a_node("n1"), a_node("n2")], {})
    assert result.assigned == {tasks[0].id: "n1", tasks[1].id: "n2"}


def test_preassigned_task_is_never_placed_on_another_node() -> None:
    task = a_task(0, node="n1")
    result = place(a_group([task]), [a_node("n1", availability=Availability.DRAIN), a_node("n2")], {})
    assert result.unplaced[task.id].code == "schedule.not_ready"


def test_preassigned_task_of_a_removed_node_stays_unplaced() -> None:
    task = a_task(0, node="gone")
    assert place(a_group([task]), [a_node("n1")], {}).unplaced[task.id].code == "schedule.no_node"


def test_replacement_reuses_the_reservation_and_port_of_its_predecessor() -> None:
    full = a_node("n1", cpus=0, used_ports={("tcp", 80)}, tasks_total=1, tasks_of_service=1)
    task = a_task(1)
    spec = a_spec(cpus=1, ports=listeners(80))
    held = ReusableResources(NodeId("n1"), Resources(nano_cpus=1_000_000_000), frozenset({("tcp", 80)}))
    assert place(a_group([task], spec), [full], {task.id: held}).assigned == {task.id: "n1"}
    assert full.available == Resources()


def test_reservation_of_a_replaced_task_is_unavailable_to_other_tasks() -> None:
    full = a_node("n1", used_ports={("tcp", 80)}, tasks_total=1, tasks_of_service=1)
    replacement, other = a_task(2), a_task(1)
    held = ReusableResources(NodeId("n1"), Resources(nano_cpus=2_000_000_000), frozenset({("tcp", 80)}))
    result = place(a_group([other, replacement], a_spec(cpus=1)), [full], {replacement.id: held})
    assert result.assigned == {replacement.id: "n1"}
    assert other.id in result.unplaced


def test_rolling_update_keeps_replacements_on_their_nodes() -> None:
    names = ["n1", "n2", "n3"]
    tasks = [a_task(slot) for slot in (1, 2, 3)]
    discounts = {task.id: ReusableResources(NodeId(name)) for task, name in zip(tasks, reversed(names), strict=True)}
    nodes = [a_node(name, tasks_total=1, tasks_of_service=1) for name in names]
    result = place(a_group(tasks), nodes, discounts)
    assert result.assigned == {task.id: discounts[task.id].node_id for task in tasks}


def test_replacement_moves_to_a_less_loaded_node() -> None:
    crowded = a_node("n1", tasks_total=3, tasks_of_service=3)
    task = a_task(1)
    result = place(a_group([task]), [crowded, a_node("n2")], {task.id: ReusableResources(NodeId("n1"))})
    assert result.assigned == {task.id: "n2"}


def test_replacement_moves_off_a_drained_node() -> None:
    task = a_task(1)
    nodes = [a_node("n1", availability=Availability.DRAIN), a_node("n2", tasks_total=5, tasks_of_service=5)]
    assert place(a_group([task]), nodes, {task.id: ReusableResources(NodeId("n1"))}).assigned == {task.id: "n2"}


def test_placing_10000_tasks_on_1000_nodes_takes_under_3_seconds() -> None:
    nodes = [a_node(f"n{i:04d}", cpus=4, labels={"disk": "ssd" if i % 2 else "hdd"}) for i in range(1000)]
    spec = a_spec(cpus=0.1, constraints=["node.labels.disk == ssd"])
    groups = [a_group(100, spec, service=f"s{i}") for i in range(100)]
    began = time.process_time()
    for group in groups:
        for info in nodes:
            info.tasks_of_service = 0
        assert len(place(group, nodes, {}).assigned) == 100
    assert time.process_time() - began < 3.0
    assert {info.tasks_total for info in nodes} == {0, 20}
