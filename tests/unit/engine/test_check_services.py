"""Tests of the invariant checks for jobs, task moves, fencing and dependency order."""

from __future__ import annotations

from typing import Any

import msgspec

from stackd.base.ids import TaskId
from stackd.base.records import encode
from stackd.engine.state.model import Task
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.store import Transaction
from stackd.engine.state.task_state import TaskState
from stackd.spec.stack import Dependency, ServiceMode
from tests.support.builders.engine import BAD, ToyCluster, a_spec, settings
from tests.support.state_checks import check_transition


def findings(cluster: ToyCluster, *rows: Any) -> list[str]:
    """Return the violations that the checker finds in a step that writes the given rows."""
    before, after = cluster.store.freeze().view, cluster.store.fork()
    after.apply(after.index + 1, encode(Transaction(now=cluster.now, puts=rows)))
    return check_transition(before, after.view)


def changed(task: Task, **fields: Any) -> Task:
    return msgspec.structs.replace(task, **fields)


def another(task: Task, **fields: Any) -> tuple[Task, TaskStatus]:
    """Return a copy of the task with a new ID, and its status."""
    twin = changed(task, id=TaskId("twin"), **fields)
    return twin, TaskStatus(id=twin.id, state=TaskState.NEW, at=task.created_at)


def test_checker_detects_a_job_starting_more_runs_than_its_completions() -> None:
    cluster = ToyCluster()
    cluster.run(a_spec("v1"), settings(2, mode=ServiceMode.REPLICATED_JOB))
    cluster.rounds(4)
    found = findings(cluster, *another(cluster.tasks()[0], slot=3))
    assert any("has started 3 runs, but needs only 2 completions" in finding for finding in found)


def test_checker_detects_a_job_exceeding_max_concurrent() -> None:
    cluster = ToyCluster()
    cluster.run(a_spec("v1"), settings(5, mode=ServiceMode.REPLICATED_JOB, max_concurrent=1))
    cluster.rounds(4)
    found = findings(cluster, *another(cluster.tasks()[0], slot=2))
    assert any("job shop_web has 2 concurrent runs, but the limit is 1" in finding for finding in found)


def test_checker_detects_a_moved_task_stopped_before_its_replacement_runs() -> None:
    cluster = ToyCluster(nodes=2)
    cluster.run(a_spec(), settings(1, drain_start_first=True))
    cluster.settle()
    (old,) = cluster.running()
    cluster.drain(int(old.node_id[-1]))
    found = findings(cluster, changed(old, desired=TaskState.SHUTDOWN))
    assert any(f"task {old.id} was stopped before its replacement" in finding for finding in found)


def test_invariant_checker_detects_a_possible_second_copy_of_an_at_most_once_task() -> None:
    cluster = ToyCluster(nodes=2)
    cluster.run(a_spec(fence=True), settings(1))
    cluster.settle()
    (old,) = cluster.running()
    cluster.crash(int(old.node_id[-1]))
    successor = cluster.live()[-1]
    found = findings(cluster, changed(successor, desired=TaskState.RUNNING, gate=None))
    assert any(f"where {old.id} may still run" in finding for finding in found)


def test_checker_detects_a_service_starting_before_its_dependency() -> None:
    cluster = ToyCluster()
    cluster.deploy(("db", a_spec(BAD), settings(1)), ("web", a_spec(), settings(1, depends_on=(Dependency(service="db"),))))
    (db,) = cluster.tasks("shop_db")
    early, status = another(db, service_id=cluster.service("shop_web").id)
    found = findings(cluster, early, status)
    assert any("got its first tasks although it waits until shop_db runs" in finding for finding in found)
