"""Tests of ack tracking for connection draining."""

from __future__ import annotations

import math
import random

import msgspec
import pytest

from stackd.base.ids import NodeId
from stackd.base.records import encode
from stackd.engine.state.store import Store, Transaction
from stackd.engine.state.task_state import TaskState
from stackd.manager.networks.acks import AckTracker, NodeAcks, served_by_others
from stackd.spec.stack import Port
from tests.support.builders.manager import NOW, a_service, a_spec, a_spec_row, a_task, a_task_status

ONE, TWO = NodeId("n1"), NodeId("n2")


def a_node(*, noted: int = 0, confirmed: bool = True) -> NodeAcks:
    """Return the progress of a node that has acknowledged its snapshot and may have a change at index `noted`."""
    node = NodeAcks()
    node.confirm(node.send())
    if noted:
        node.note(noted)
        number = node.send()
        if confirmed:
            node.confirm(number)
    return node


def tracker_of(nodes: dict[NodeId, NodeAcks]) -> AckTracker:
    tracker = AckTracker()
    for node_id, acks in nodes.items():
        tracker.track(node_id, acks)
    return tracker


def test_node_counts_as_up_to_date_once_it_acknowledges_its_latest_network_update() -> None:
    node = NodeAcks()
    assert node.settled == -1
    node.confirm(node.send())
    assert node.settled == math.inf
    node.note(5)
    first = node.send()
    node.note(9)
    assert node.is_behind
    node.confirm(first)
    assert node.settled == 5
    node.confirm(node.send())
    assert node.settled == math.inf


def test_connection_draining_waits_for_a_disconnected_node_until_it_catches_up() -> None:
    tracker = tracker_of({ONE: a_node(), TWO: a_node()})
    assert tracker.settled() == math.inf
    tracker.track(TWO, None)
    tracker.disconnected(TWO)
    assert tracker.settled() == -1
    tracker.track(TWO, second := NodeAcks())
    tracker.connected(TWO)
    assert tracker.settled() == -1
    second.confirm(second.send())
    assert tracker.settled() == math.inf


def test_connection_draining_does_not_wait_for_a_down_node() -> None:
    tracker = tracker_of({ONE: a_node()})
    tracker.disconnected(TWO)
    tracker.drop(TWO)
    assert tracker.settled() == math.inf


def test_connection_draining_ignores_a_timed_out_node_until_it_catches_up() -> None:
    second = a_node(noted=7, confirmed=False)
    tracker = tracker_of({ONE: a_node(noted=7), TWO: second})
    assert tracker.settled() == 0
    assert tracker.give_up(7) == {TWO}
    assert tracker.settled() == math.inf
    second.note(8)
    tracker.track(TWO, second)
    assert tracker.settled() == math.inf
    assert tracker.give_up(8) == set()
    second.confirm(second.send())  # caught up, so it is awaited again
    assert tracker.settled() == math.inf
    second.note(9)
    tracker.track(TWO, second)
    assert tracker.settled() == 8


def test_connection_draining_waits_for_a_timed_out_node_again_after_it_restarts_and_catches_up() -> None:
    tracker = tracker_of({ONE: a_node()})
    tracker.disconnected(TWO)
    assert tracker.give_up(3) == {TWO}
    assert tracker.settled() == math.inf
    tracker.track(TWO, a_node())
    tracker.connected(TWO)
    assert tracker.settled() == math.inf
    tracker.track(TWO, None)
    tracker.disconnected(TWO)
    assert tracker.settled() == -1


@pytest.mark.parametrize(
    ("other", "published", "waits"),
    [
        (TaskState.RUNNING, True, True),
        (TaskState.STARTING, True, False),  # no other task can take its clients
        (TaskState.RUNNING, False, False),  # the task has no clients
    ],
)
def test_stopping_task_is_drained_only_if_another_task_can_take_its_clients(
    other: TaskState, *, published: bool, waits: bool
) -> None:
    spec = msgspec.structs.replace(a_spec(), ports=(Port(target=80, published=8080),) if published else ())
    stopping = a_task("t1", spec=spec, desired=TaskState.SHUTDOWN)
    statuses = (a_task_status("t1", TaskState.RUNNING), a_task_status("t2", other))
    store = Store()
    rows = (a_service(), a_spec_row(spec), stopping, a_task("t2", spec=spec), *statuses)
    store.apply(1, encode(Transaction(now=NOW, puts=rows, deletes=())))
    assert served_by_others(store.view, [stopping]) == (["t1"] if waits else [])


@pytest.mark.parametrize("seed", range(5))
def test_skipping_acknowledgements_that_cannot_end_a_drain_gives_the_same_result_with_fewer_scans(seed: int) -> None:
    rng = random.Random(seed)
    nodes = {NodeId(f"n{number}"): a_node(noted=5, confirmed=False) for number in range(200)}
    tracker = tracker_of(nodes)
    settled, passes = tracker.settled(), 0
    for node_id in rng.sample(sorted(nodes), len(nodes)):
        nodes[node_id].confirm(2)
        if tracker.may_advance(node_id):
            settled, passes = tracker.settled(), passes + 1
        assert settled == tracker_of(nodes).settled()
    assert settled == math.inf
    assert passes < 20
