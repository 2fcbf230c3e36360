"""Tests of node lookup by name or ID."""

from __future__ import annotations

import pytest

from stackd.base.errors import NotFound, Refused
from stackd.base.ids import NodeId
from stackd.engine.state.model import Node, Row
from stackd.engine.state.status import NodeStatus
from stackd.engine.state.values import NodeDescription, NodeState
from stackd.manager.core.lookup import find_node
from tests.support.builders.manager import NOW, DispatcherHarness


def a_node(node_id: str, hostname: str) -> tuple[Row, Row]:
    description = NodeDescription(hostname=hostname)
    status = NodeStatus(id=NodeId(node_id), state=NodeState.READY, at=NOW, description=description)
    return Node(id=NodeId(node_id), created_at=NOW), status


def desk() -> DispatcherHarness:
    nodes = (a_node("abcd1", "box"), a_node("abcd2", "twin"), a_node("abce3", "twin"), a_node("twin", "other"))
    return DispatcherHarness(*(row for rows in nodes for row in rows), Node(id=NodeId("silent"), created_at=NOW))


@pytest.mark.parametrize(
    ("name", "found"), [("box", "abcd1"), ("abcd2", "abcd2"), ("abce", "abce3"), ("silent", "silent"), ("twin", "twin")]
)
def test_node_is_found_by_id_hostname_or_id_prefix(name: str, found: str) -> None:
    assert find_node(desk().store.view, name).id == found


@pytest.mark.parametrize("name", ["", "ab", "stranger"])
def test_unknown_node_name_raises_not_found(name: str) -> None:
    with pytest.raises(NotFound):
        find_node(desk().store.view, name)


def test_hostname_shared_by_several_nodes_is_ambiguous() -> None:
    rows = (*a_node("n1", "twin"), *a_node("n2", "twin"))
    with pytest.raises(Refused) as caught:
        find_node(DispatcherHarness(*rows).store.view, "twin")
    assert caught.value.code == "node.ambiguous"


def test_id_prefix_shared_by_several_nodes_is_ambiguous() -> None:
    with pytest.raises(Refused):
        find_node(desk().store.view, "abcd")
