"""Tests of the draft, whose changes form the transaction and are undone when it ends."""

from __future__ import annotations

import random

import msgspec
import pytest

from stackd.base.ids import NodeId, ServiceId
from stackd.base.time import Instant
from stackd.engine.state import draft as draft_module
from stackd.engine.state.draft import Draft, drafting
from stackd.engine.state.model import Event, Task
from stackd.engine.state.task_state import TaskState
from tests.support.builders.engine import START, ToyCluster, settings


def a_cluster(replicas: int = 2) -> ToyCluster:
    cluster = ToyCluster()
    cluster.run(wanted=settings(replicas))
    cluster.settle()
    return cluster


def a_draft(cluster: ToyCluster) -> Draft:
    return Draft(cluster.view, cluster.now, random.Random(1))


def test_storing_an_unchanged_row_produces_no_transaction() -> None:
    cluster = a_cluster()
    draft = a_draft(cluster)
    for task in cluster.tasks():
        draft.put(task)
    assert draft.transaction() is None


def test_uncommitted_change_that_is_reverted_produces_no_transaction() -> None:
    cluster = a_cluster()
    draft = a_draft(cluster)
    task = cluster.tasks()[0]
    draft.put(msgspec.structs.replace(task, desired=TaskState.SHUTDOWN))
    draft.put(task)
    assert draft.transaction() is None


def test_row_created_and_deleted_before_commit_produces_no_transaction() -> None:
    cluster = a_cluster()
    draft = a_draft(cluster)
    draft.put(msgspec.structs.replace(cluster.tasks()[0], id="fresh"))
    draft.delete(Task, "fresh")
    assert draft.transaction() is None


def test_indexes_and_resource_totals_show_uncommitted_changes_until_they_are_undone() -> None:
    cluster = a_cluster()
    service = cluster.service()
    first, second = cluster.tasks()
    before = b"".join(cluster.store.freeze().chunks())
    with drafting(cluster.view, cluster.now, random.Random(1)) as draft:
        draft.put(msgspec.structs.replace(first, node_id=NodeId("node9")))
        draft.put(msgspec.structs.replace(first, id="fresh"))
        draft.delete(Task, second.id)
        assert {task.id for task in draft.tasks_of_service(service.id)} == {first.id, "fresh"}
        assert [task.id for task in draft.tasks_of_node(NodeId("node9"))] == [first.id]
        assert draft.ledger.live_tasks_by_node(service.id) == {"node9": 1}
        assert len(draft.tasks) == len(list(draft.tasks.values())) == 2
        assert second.id not in draft.tasks
        assert draft.former(Task, second.id) == second
        assert draft.former(Task, "fresh") is None
    assert {task.id for task in cluster.view.tasks_of_service(service.id)} == {first.id, second.id}
    assert cluster.view.ledger.live_tasks_by_node(service.id) == {"node1": 2}
    assert sorted(b"".join(cluster.store.freeze().chunks())) == sorted(before)


def test_exception_undoes_uncommitted_state_changes() -> None:
    cluster = a_cluster()
    events = cluster.view.event_seq

    def break_off() -> None:
        with drafting(cluster.view, cluster.now, random.Random(1)) as draft:
            draft.delete(Task, cluster.tasks()[0].id)
            draft.event("task.failed", "shop_web.1", "gone")
            raise KeyError

    with pytest.raises(KeyError):
        break_off()
    assert len(cluster.tasks()) == 2
    assert cluster.view.event_seq == events == max(event.seq for event in cluster.view.events.values())


def test_rollback_to_a_savepoint_restores_rows_indexes_and_event_sequence() -> None:
    cluster = a_cluster()
    draft = a_draft(cluster)
    first, second = cluster.tasks()
    before = cluster.view.event_seq
    draft.put(msgspec.structs.replace(first, desired=TaskState.SHUTDOWN))
    savepoint = draft.savepoint()
    draft.put(msgspec.structs.replace(first, desired=TaskState.REMOVE, node_id=NodeId("node9")))
    draft.delete(Task, second.id)
    draft.event("task.failed", "shop_web.1", "gone")
    draft.rollback(savepoint)
    transaction = draft.transaction()
    assert transaction is not None
    assert transaction.puts == (msgspec.structs.replace(first, desired=TaskState.SHUTDOWN),)
    assert transaction.deletes == ()
    assert draft.tasks_of_node(NodeId("node9")) == []
    assert draft.event_seq == before
    assert len(draft.tasks) == 2


def test_event_ring_buffer_keeps_the_latest_events() -> None:
    cluster = ToyCluster()
    first = cluster.view.event_seq
    draft = a_draft(cluster)
    for number in range(draft_module.EVENTS_MAX + 5):
        draft.event("task.failed", "x", str(number))
    assert len(draft.events) == draft_module.EVENTS_MAX
    assert len(draft.events_after(0)) == draft_module.EVENTS_MAX
    assert draft.events_after(0)[-1].message == str(draft_module.EVENTS_MAX + 4)
    assert draft.events_after(draft.event_seq - 1)[0].seq == first + draft_module.EVENTS_MAX + 5


def test_earliest_future_reconciliation_timer_of_a_service_wins() -> None:
    draft = a_draft(ToyCluster())
    service = ServiceId("s")
    draft.wake(Instant(START + 50), service)
    draft.wake(Instant(START + 20), service)
    draft.wake(Instant(START + 90), service)
    draft.wake(draft.now, service)
    assert draft.wakeups == {service: START + 20}


def test_changes_that_do_not_fit_into_one_raft_log_entry_are_deferred() -> None:
    draft = a_draft(ToyCluster())
    service = ServiceId("s")
    done = [number for number in draft.budgeted(service, range(draft_module.CHANGES_MAX + 7)) if _write(draft, number)]
    assert len(done) == draft_module.CHANGES_MAX
    assert list(draft.more) == [service]


def _write(draft: Draft, number: int) -> bool:
    draft.put(Event(seq=10_000 + number, at=START, kind="x", subject="x", message="x"))
    return True
