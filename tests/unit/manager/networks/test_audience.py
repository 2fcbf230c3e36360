"""When a task that is to stop has no new clients any more, in the order of events."""

from __future__ import annotations

import math

import msgspec
import pytest

from stackd.base.ids import NodeId
from stackd.base.records import encode
from stackd.engine.state.store import Store, Transaction
from stackd.engine.state.taskstate import TaskState
from stackd.manager.networks.acks import Audience, Confirmations, served_by_others
from stackd.spec.stack import Port
from tests.support.builders.manager import NOW, a_service, a_spec, a_spec_row, a_task, a_task_status

ONE, TWO = NodeId("n1"), NodeId("n2")


def a_node(*, noted: int = 0, confirmed: bool = True) -> Confirmations:
    """A node that has confirmed what it was told first, and may know of the entry `noted`."""
    node = Confirmations()
    node.confirm(node.send())
    if noted:
        node.note(noted)
        number = node.send()
        if confirmed:
            node.confirm(number)
    return node


def test_a_node_has_followed_when_it_has_confirmed_the_last_that_concerned_it() -> None:
    node = Confirmations()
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


def test_a_node_whose_daemon_has_gone_is_waited_for_until_it_has_caught_up() -> None:
    audience, first = Audience(), a_node()
    assert audience.settled({ONE: first, TWO: a_node()}) == math.inf
    audience.leave(TWO)
    assert audience.settled({ONE: first}) == -1
    second = Confirmations()
    audience.come(TWO)
    assert audience.settled({ONE: first, TWO: second}) == -1
    second.confirm(second.send())
    assert audience.settled({ONE: first, TWO: second}) == math.inf


def test_a_node_that_is_down_is_waited_for_no_more() -> None:
    audience = Audience()
    audience.leave(TWO)
    audience.drop(TWO)
    assert audience.settled({ONE: a_node()}) == math.inf


def test_a_node_uses_up_the_patience_once() -> None:
    audience, first, second = Audience(), a_node(noted=7), a_node(noted=7, confirmed=False)
    present = {ONE: first, TWO: second}
    assert audience.settled(present) == 0
    assert audience.give_up(present, 7) == {TWO}
    assert audience.settled(present) == math.inf
    second.note(8)
    assert audience.settled(present) == math.inf
    assert audience.give_up(present, 8) == set()
    second.confirm(second.send())  # it has caught up, and counts again
    assert audience.settled(present) == math.inf
    second.note(9)
    assert audience.settled(present) == 8


def test_a_node_that_is_late_and_restarts_counts_again_once_it_has_caught_up() -> None:
    audience, first = Audience(), a_node()
    audience.leave(TWO)
    assert audience.give_up({ONE: first}, 3) == {TWO}
    assert audience.settled({ONE: first}) == math.inf
    audience.come(TWO)
    assert audience.settled({ONE: first, TWO: a_node()}) == math.inf
    audience.leave(TWO)
    assert audience.settled({ONE: first}) == -1


@pytest.mark.parametrize(
    ("other", "published", "waits"),
    [
        (TaskState.RUNNING, True, True),
        (TaskState.STARTING, True, False),  # nobody else is there to take its clients
        (TaskState.RUNNING, False, False),  # it has none
    ],
)
def test_a_task_waits_for_nodes_if_others_take_its_clients(other: TaskState, *, published: bool, waits: bool) -> None:
    spec = msgspec.structs.replace(a_spec(), ports=(Port(target=80, published=8080),) if published else ())
    stopping = a_task("t1", spec=spec, desired=TaskState.SHUTDOWN)
    statuses = (a_task_status("t1", TaskState.RUNNING), a_task_status("t2", other))
    store = Store()
    rows = (a_service(), a_spec_row(spec), stopping, a_task("t2", spec=spec), *statuses)
    store.apply(1, encode(Transaction(now=NOW, puts=rows, deletes=())))
    assert served_by_others(store.view, [stopping]) == (["t1"] if waits else [])
