"""Tests of the stored reasons for creating and stopping tasks."""

from __future__ import annotations

import pytest

from stackd.engine.slots.slot_set import REASON_LENGTH
from stackd.engine.state.model import Task
from stackd.engine.state.task_state import TaskState
from tests.support.builders.engine import ToyCluster, a_spec, settings


def by_age(cluster: ToyCluster) -> list[Task]:
    return sorted(cluster.tasks(), key=lambda task: task.version)


def test_tasks_record_why_and_by_which_deployment_they_were_created_during_an_update() -> None:
    cluster = ToyCluster()
    cluster.run(a_spec("v1"), label="c1")
    cluster.settle()
    cluster.run(a_spec("v2"), label="c2")
    cluster.settle()
    old, new = by_age(cluster)
    assert (old.why_made, old.why_stopped) == ("the slot is empty", "replaced by the update")
    assert (new.why_made, new.why_stopped) == ("the service has changed", "")
    labels = [cluster.view.revisions.get(task.revision).label for task in (old, new)]
    assert labels == ["c1", "c2"]


def test_restarted_task_records_the_truncated_error_of_its_predecessor() -> None:
    cluster = ToyCluster()
    cluster.run()
    cluster.settle()
    cluster.report(cluster.running()[0], TaskState.FAILED, error="it broke " + "x" * 1000, exit_code=1)
    cluster.settle()
    _, new = by_age(cluster)
    assert new.why_made.startswith("the task has ended: it broke")
    assert len(new.why_made) == REASON_LENGTH


@pytest.mark.parametrize("start_first", [True, False])
def test_moved_task_records_the_drain_as_its_reason(start_first: bool) -> None:
    cluster = ToyCluster(nodes=2)
    cluster.run(wanted=settings(1, drain_start_first=start_first))
    cluster.settle()
    (task,) = cluster.running()
    cluster.drain(int(task.node_id.removeprefix("node")))
    cluster.settle()
    old, new = by_age(cluster)
    assert "the node is being drained" in new.why_made
    assert old.why_stopped
    kind = "task.moved" if start_first else "task.restarted"
    (message,) = (event.message for event in cluster.view.events_after(0) if event.kind == kind)
    assert "the node is being drained" in message


def test_events_reference_the_deployment_that_caused_them() -> None:
    cluster = ToyCluster()
    cluster.run(a_spec("v1"), label="c1")
    cluster.run(a_spec("v2"), label="c2")
    revisions = {row.id: row.label for row in cluster.view.revisions.values()}
    found = {event.kind: revisions.get(event.revision) for event in cluster.view.events_after(0)}
    assert (found["stack.created"], found["service.created"]) == ("c1", "c1")
    assert (found["stack.changed"], found["service.changed"]) == ("c2", "c2")
    assert found["node.joined"] is None
