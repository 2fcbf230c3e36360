"""Tests of the engine step as a whole: error isolation, status reports, nodes, sources, limits and cost."""

from __future__ import annotations

import random
from typing import Any

import msgspec
import pytest

from stackd import __version__
from stackd.base.ids import NodeId, RevisionId, ServiceId
from stackd.base.records import encode
from stackd.base.time import Instant
from stackd.engine.admit.inputs import (
    Applied,
    FullPass,
    PutSource,
    RegisterNode,
    Rejected,
    ReportNode,
    ReportSource,
    ReportTasks,
    ScaleService,
    UpdateNode,
    Wake,
)
from stackd.engine.state.model import Source
from stackd.engine.state.status import NodeStatus, TaskStatus
from stackd.engine.state.store import Store, Transaction
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import Availability, NodeState, SourceKind
from stackd.engine.step import step
from stackd.spec.stack import ServiceMode
from tests.support.builders.engine import START, TEST_USER, ToyCluster, a_description, a_node, a_spec, settings


def put(cluster: ToyCluster, *rows: Any, deletes: tuple[tuple[str, str], ...] = ()) -> None:
    transaction = Transaction(now=cluster.now, puts=rows, deletes=deletes)
    cluster.store.apply(cluster.store.index + 1, encode(transaction))


def a_cluster(replicas: int = 2, nodes: int = 1) -> ToyCluster:
    cluster = ToyCluster(nodes=nodes)
    cluster.run(wanted=settings(replicas))
    cluster.settle()
    return cluster


# Error isolation.


def a_cluster_with_a_broken_service() -> ToyCluster:
    """Return a cluster in which `shop_bad` references a missing spec and `shop_web` is healthy."""
    cluster = ToyCluster(checked=False)
    cluster.deploy(("bad", a_spec("v9"), settings(1)), ("web", a_spec("v1"), settings(1)))
    cluster.settle()
    put(cluster, deletes=(("specs", cluster.service("shop_bad").spec),))
    return cluster


def test_internal_error_halts_reconciliation_of_one_service_and_others_continue() -> None:
    cluster = a_cluster_with_a_broken_service()
    cluster.new_leader()
    assert "is not in the state" in cluster.service("shop_bad").frozen
    assert cluster.health("shop_bad").health == "failed"
    assert cluster.event_kinds().count("service.frozen") == 1
    cluster.submit(ScaleService(name="shop_web", replicas=3, principal=TEST_USER))
    cluster.until(lambda: len(cluster.running("shop_web")) == 3)


def test_service_frozen_by_an_internal_error_causes_no_writes_after_a_leader_change() -> None:
    cluster = a_cluster_with_a_broken_service()
    cluster.new_leader()
    before = cluster.entries
    cluster.new_leader()
    assert cluster.written_since(before) == {NodeStatus}


def test_service_frozen_by_an_internal_error_is_retried_by_an_update_or_a_new_leader() -> None:
    cluster = a_cluster()
    service = cluster.service()
    put(cluster, msgspec.structs.replace(service, frozen="KeyError: x"))
    cluster.submit(ScaleService(name="shop_web", replicas=5, principal=TEST_USER))
    assert cluster.service().frozen == ""
    put(cluster, msgspec.structs.replace(cluster.service(), frozen="KeyError: x"))
    cluster.new_leader()
    assert cluster.service().frozen == ""


def test_failed_engine_stage_leaves_no_partial_writes() -> None:
    cluster = a_cluster_with_a_broken_service()
    before = cluster.tasks("shop_bad")
    cluster.new_leader()
    assert cluster.tasks("shop_bad") == before


# Task status reports.


def test_status_report_with_an_earlier_state_is_ignored() -> None:
    cluster = a_cluster()
    task = cluster.running()[0]
    before = cluster.entries
    cluster.report(task, TaskState.STARTING)
    assert cluster.entries == before


def test_status_report_from_another_node_is_ignored() -> None:
    cluster = a_cluster()
    task = cluster.running()[0]
    status = TaskStatus(id=task.id, state=TaskState.FAILED, at=START)
    reply = cluster.submit(ReportTasks(node_id=NodeId("node9"), statuses=(status,)))
    assert reply == Applied(changed=False)
    assert cluster.state(task) is TaskState.RUNNING


def test_status_report_for_an_unassigned_task_is_ignored() -> None:
    """A task of a global service has its node ID before it is assigned."""
    cluster = ToyCluster()
    cluster.submit(ReportNode(id=NodeId("node1"), state=NodeState.UNKNOWN))
    cluster.run(wanted=settings(mode=ServiceMode.GLOBAL))
    (waiting,) = cluster.tasks()
    assert waiting.node_id == "node1"
    cluster.report(waiting, TaskState.RUNNING)
    assert cluster.state(waiting) is TaskState.PENDING


def test_status_report_with_the_state_remove_is_ignored() -> None:
    cluster = ToyCluster()
    cluster.run()
    cluster.settle()
    (task,) = cluster.running()
    cluster.report(task, TaskState.REMOVE)
    assert cluster.state(task) is TaskState.RUNNING


def test_status_report_for_an_unknown_task_is_ignored() -> None:
    cluster = a_cluster()
    status = TaskStatus(id=type(cluster.tasks()[0].id)("gone"), state=TaskState.FAILED, at=START)
    assert cluster.submit(ReportTasks(node_id=NodeId("node1"), statuses=(status,))) == Applied(changed=False)


def test_repeated_status_report_writes_only_new_details() -> None:
    cluster = a_cluster()
    task = cluster.running()[0]
    before, at = cluster.entries, cluster.view.status_of(task.id).at
    cluster.rounds(3)
    cluster.report(task, TaskState.RUNNING)
    assert cluster.entries == before
    cluster.report(task, TaskState.RUNNING, pid=42, container_id="c1")
    status = cluster.view.status_of(task.id)
    assert (status.pid, status.container_id, status.at) == (42, "c1", at)


def test_task_start_timestamp_uses_cluster_time() -> None:
    cluster = ToyCluster()
    cluster.run()
    cluster.until(lambda: bool(cluster.running()))
    status = cluster.view.status_of(cluster.running()[0].id)
    assert (status.at, status.running_at) == (cluster.now, cluster.now)


# Nodes.


def test_repeated_node_registration_writes_nothing() -> None:
    cluster = ToyCluster(nodes=1)
    before = cluster.entries
    cluster.submit(RegisterNode(id=NodeId("node1"), version=__version__, description=a_description(1), node=a_node(1)))
    assert cluster.entries == before


def test_node_description_change_keeps_the_ready_timestamp() -> None:
    cluster = ToyCluster()
    before = cluster.view.node_statuses.get("node1")
    cluster.rounds(3)
    cluster.describe_node(1, hostname="renamed")
    after = cluster.view.node_statuses.get("node1")
    assert before is not None
    assert after is not None
    assert (after.at, after.description.hostname) == (before.at, "renamed")
    cluster.crash(1)
    cluster.recover(1)
    again = cluster.view.node_statuses.get("node1")
    assert again is not None
    assert again.at == cluster.now > before.at


def test_commands_and_reports_for_an_unknown_node_are_rejected() -> None:
    cluster = ToyCluster(nodes=1)
    reply = cluster.submit(RegisterNode(id=NodeId("node7"), description=a_description(7)))
    assert isinstance(reply, Rejected)
    assert reply.code == "node.unknown"
    for command in (
        ReportNode(id=NodeId("node7"), state=NodeState.DOWN),
        UpdateNode(id=NodeId("node7"), availability=Availability.DRAIN, principal=TEST_USER),
    ):
        assert isinstance(cluster.submit(command), Rejected)


def test_no_task_is_scheduled_on_a_drained_or_unknown_node() -> None:
    cluster = a_cluster(nodes=2)
    cluster.drain(2)
    cluster.submit(ReportNode(id=NodeId("node1"), state=NodeState.UNKNOWN))
    cluster.submit(ScaleService(name="shop_web", replicas=6, principal=TEST_USER))
    assert all(not task.node_id for task in cluster.tasks() if cluster.state(task) is TaskState.PENDING)
    assert [task for task in cluster.tasks() if cluster.state(task) is TaskState.PENDING]
    cluster.recover(1)
    cluster.settle()
    assert {task.node_id for task in cluster.running()} == {"node1"}


# Sources.


def test_unchanged_git_source_and_poll_result_write_nothing() -> None:
    cluster = ToyCluster()
    source = Source(name="infra", kind=SourceKind.DIRECTORY, location="/srv/infra")
    assert cluster.submit(PutSource(source=source, principal=TEST_USER)) == Applied(changed=True, version=cluster.view.version)
    seen = ReportSource(name="infra", seen="abc", revision=RevisionId("r1"))
    cluster.submit(seen)
    before = cluster.entries
    cluster.rounds(3)
    cluster.submit(PutSource(source=source, principal=TEST_USER))
    cluster.submit(seen)
    assert cluster.entries == before


def test_git_poll_error_keeps_the_last_deployed_revision_and_emits_one_event() -> None:
    cluster = ToyCluster()
    cluster.submit(ReportSource(name="infra", seen="abc", revision=RevisionId("r1")))
    for _ in range(3):
        cluster.submit(ReportSource(name="infra", seen="", error="no such repository", error_code="source.git"))
    status = cluster.view.source_statuses.get("infra")
    assert status is not None
    assert (status.seen, status.revision, status.error) == ("abc", "r1", "no such repository")
    cluster.submit(ReportSource(name="infra", seen="abc"))
    assert [kind for kind in cluster.event_kinds() if kind.startswith("source.")] == ["source.error", "source.recovered"]


# The first leader, limits, cost.


def test_first_reconciliation_by_a_leader_creates_the_cluster_record() -> None:
    store = Store()
    decision = step(store.view, [FullPass(cluster_id="c1")], START, random.Random(1))
    assert decision.transaction is not None
    store.apply(1, encode(decision.transaction))
    assert store.view.cluster is not None
    assert store.view.cluster.id == "c1"
    assert step(store.view, [FullPass()], START, random.Random(1)).transaction is None


def test_internal_error_rejects_only_the_failing_command_of_a_batch() -> None:
    cluster = a_cluster()
    broken = ScaleService(name="shop_web", replicas="three", principal=TEST_USER)  # type: ignore[arg-type]
    fine = ScaleService(name="shop_web", replicas=3, principal=TEST_USER)
    decision = step(cluster.view, [broken, fine], cluster.now, random.Random(1))
    assert isinstance(decision.replies[0], Rejected)
    assert decision.replies[0].code == "engine.fault"
    assert isinstance(decision.replies[1], Applied)


def test_engine_keeps_the_stored_cluster_time_if_the_clock_went_backwards() -> None:
    cluster = a_cluster()
    before = cluster.view.now
    command = ScaleService(name="shop_web", replicas=3, principal=TEST_USER)
    decision = step(cluster.view, [command], Instant(START - 10**12), random.Random(1))
    assert decision.transaction is not None
    assert decision.transaction.now == before


def test_computing_state_changes_is_deterministic_and_does_not_modify_the_state() -> None:
    cluster = a_cluster()
    command = ScaleService(name="shop_web", replicas=6, principal=TEST_USER)
    first = step(cluster.view, [command], cluster.now, random.Random(5))
    second = step(cluster.view, [command], cluster.now, random.Random(5))
    assert first.transaction is not None
    assert encode(first.transaction) == encode(second.transaction)


def test_large_deployment_is_split_into_log_entries_below_1_mib() -> None:
    cluster = ToyCluster(checked=False)
    services = [(f"s{number:03}", a_spec(f"v{number}"), settings(30)) for number in range(100)]
    cluster.deploy(*services)
    assert len(cluster.view.tasks) == 3000
    assert max(len(encode(changes.puts)) for changes in cluster.history) < 1024 * 1024


class _CountingRows(dict[str, Any]):
    """A table that counts key lookups and full scans."""

    lookups = scans = 0

    def get(self, key: str, default: Any = None) -> Any:
        self.lookups += 1
        return super().get(key, default)

    def values(self) -> Any:
        self.scans += 1
        return super().values()


@pytest.mark.parametrize("state", [TaskState.RUNNING, TaskState.FAILED])
def test_status_report_does_not_scan_the_task_tables(state: TaskState) -> None:
    cluster = ToyCluster()
    cluster.run(wanted=settings(3))
    cluster.rounds(2)
    if state is TaskState.FAILED:
        cluster.settle()
    view: Any = cluster.view
    tasks, statuses = _CountingRows(view.tasks), _CountingRows(view.statuses)
    cluster.store.view.set_tables({**view.tables, "tasks": tasks, "statuses": statuses})
    task = cluster.live()[0]
    report = msgspec.structs.replace(view.status_of(task.id), state=state)
    step(view, [ReportTasks(node_id=task.node_id, statuses=(report,))], cluster.now, random.Random(1))
    assert (tasks.scans, statuses.scans) == (0, 0)
    assert tasks.lookups
    assert statuses.lookups


def test_expired_timer_of_a_deleted_service_writes_nothing() -> None:
    cluster = ToyCluster()
    gone = Wake(services=(ServiceId("gone"),))
    assert step(cluster.view, [gone], cluster.now, random.Random(1)).transaction is None
