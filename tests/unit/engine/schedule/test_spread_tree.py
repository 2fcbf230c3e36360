"""Tests of spread preferences, which balance task counts level by level from the first label (semantics 12.5)."""

from __future__ import annotations

from collections import Counter
from typing import Any

import msgspec

from stackd.engine.schedule.placement import NodeInfo, Placements, ReusableResources
from stackd.spec.stack import Placement, Resources, TaskSpec
from tests.support.builders.scheduler import a_group, a_node, a_spec, a_task, place

GIB = 1 << 30


def spread_over(*labels: str, **fields: Any) -> TaskSpec:
    return msgspec.structs.replace(a_spec(), placement=Placement(spread=labels), **fields)


def in_rack(name: str, rack: str, **fields: Any) -> NodeInfo:
    return a_node(name, labels={"rack": rack}, **fields)


def per_label(nodes: list[NodeInfo], result: Placements, label: str) -> Counter[str]:
    racks = {info.id: dict(info.node.labels).get(label, "") for info in nodes}
    return Counter(racks[node] for node in result.assigned.values())


RACKS = ["node.labels.rack"]


def test_spread_balances_racks_regardless_of_their_node_count() -> None:
    nodes = [in_rack("n1", "a"), in_rack("n2", "b"), in_rack("n3", "b"), in_rack("n4", "b")]
    result = place(a_group(6, spread_over(*RACKS)), nodes, {})
    assert per_label(nodes, result, "rack") == {"a": 3, "b": 3}
    assert Counter(result.assigned.values()) == {"n1": 3, "n2": 1, "n3": 1, "n4": 1}


def test_spread_preference_treats_all_nodes_without_the_label_as_one_group() -> None:
    nodes = [in_rack("n1", "a"), a_node("n2"), a_node("n3"), a_node("n4", labels={"other": "b"})]
    result = place(a_group(6, spread_over(*RACKS)), nodes, {})
    assert per_label(nodes, result, "rack") == {"a": 3, "": 3}


def test_spread_over_two_labels_balances_the_first_label_first() -> None:
    nodes = [
        a_node(f"{dc}{rack}", labels={"dc": dc, "rack": rack})
        for dc, racks in (("east", "abc"), ("west", "a"))
        for rack in racks
    ]
    result = place(a_group(8, spread_over("node.labels.dc", "node.labels.rack")), nodes, {})
    assert per_label(nodes, result, "dc") == {"east": 4, "west": 4}
    assert sorted(count for node, count in Counter(result.assigned.values()).items() if node.startswith("east")) == [1, 1, 2]


def test_spread_balances_total_task_counts_including_existing_tasks() -> None:
    nodes = [in_rack("n1", "a", tasks_of_service=4), in_rack("n2", "b"), in_rack("n3", "b")]
    result = place(a_group(5, spread_over(*RACKS)), nodes, {})
    assert per_label(nodes, result, "rack") == {"b": 5} or per_label(nodes, result, "rack") == {"a": 1, "b": 4}


def test_spread_preference_counts_tasks_on_full_nodes_toward_their_label_group() -> None:
    nodes = [in_rack("n1", "a", tasks_of_service=3, used_ports={("tcp", 1)}), in_rack("n2", "a"), in_rack("n3", "b")]
    result = place(a_group(3, spread_over(*RACKS)), nodes, {})
    assert per_label(nodes, result, "rack") == {"b": 3}


def test_spread_gives_unlabelled_nodes_an_equal_share() -> None:
    nodes = [in_rack("n1", "a"), in_rack("n2", "b"), a_node("n3"), a_node("n4")]
    result = place(a_group(6, spread_over(*RACKS)), nodes, {})
    assert per_label(nodes, result, "rack") == {"a": 2, "b": 2, "": 2}


def test_spread_preference_places_remaining_tasks_elsewhere_when_a_label_group_is_full() -> None:
    spec = spread_over(*RACKS, reservations=Resources(memory_bytes=GIB))
    nodes = [in_rack("n1", "a", memory=GIB), in_rack("n2", "b", memory=8 * GIB)]
    result = place(a_group(6, spec), nodes, {})
    assert per_label(nodes, result, "rack") == {"a": 1, "b": 5}


def test_spread_supports_engine_labels_and_ignores_other_attributes() -> None:
    nodes = [a_node("n1", engine_labels={"disk": "ssd"}), a_node("n2", engine_labels={"disk": "hdd"}), a_node("n3")]
    result = place(a_group(6, spread_over("node.hostname", "engine.labels.disk")), nodes, {})
    assert Counter(result.assigned.values()) == {"n1": 2, "n2": 2, "n3": 2}


def test_replacement_task_stays_on_its_node_if_moving_would_not_improve_the_spread() -> None:
    nodes = [in_rack("n1", "a", tasks_of_service=2, tasks_total=2), in_rack("n2", "b", tasks_of_service=1, tasks_total=1)]
    task = a_task(1)
    stays = place(a_group([task], spread_over(*RACKS)), nodes, {task.id: ReusableResources(node_id=nodes[0].id)})
    assert stays.assigned == {task.id: "n1"}


def test_replacement_task_moves_to_a_spread_label_group_with_fewer_tasks() -> None:
    nodes = [in_rack("n1", "a", tasks_of_service=3, tasks_total=3), in_rack("n2", "b")]
    task = a_task(1)
    moves = place(a_group([task], spread_over(*RACKS)), nodes, {task.id: ReusableResources(node_id=nodes[0].id)})
    assert moves.assigned == {task.id: "n2"}
