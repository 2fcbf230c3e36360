"""Tests of replicated and global jobs: completions, concurrency, iterations and node changes."""

from __future__ import annotations

import pytest

from stackd.base.ids import NodeId
from stackd.engine.admit.inputs import (
    ForceUpdate,
    Rejected,
    RemoveNode,
    ReportNode,
    RollbackService,
    ScaleService,
    SetSpec,
    StageContent,
)
from stackd.engine.state.model import SpecRow, Task
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import Availability, NodeState, RevisionState
from stackd.spec.stack import RestartCondition, RestartPolicy, ServiceMode, ServiceSettings
from stackd.spec.stack.digest import spec_digest
from tests.support.builders.engine import BAD, ENDING, FLAPPING, TEST_USER, ToyCluster, a_spec, on, once, settings


def a_job(completions: int, concurrent: int = 0) -> ServiceSettings:
    return settings(completions, mode=ServiceMode.REPLICATED_JOB, max_concurrent=concurrent)


EVERYWHERE = settings(mode=ServiceMode.GLOBAL_JOB)


def completed(cluster: ToyCluster) -> list[Task]:
    return [task for task in cluster.tasks() if cluster.state(task) is TaskState.COMPLETE]


def unfinished(cluster: ToyCluster) -> list[Task]:
    return [task for task in cluster.tasks() if cluster.state(task) <= TaskState.RUNNING]


@pytest.mark.parametrize(("completions", "concurrent"), [(5, 2), (5, 0), (3, 7), (1, 1)])
def test_job_reaches_its_completions_within_max_concurrent(completions: int, concurrent: int) -> None:
    cluster = ToyCluster(nodes=2)
    cluster.run(a_spec(ENDING), a_job(completions, concurrent))
    most = 0
    while not cluster.health().converged:
        most = max(most, len(unfinished(cluster)))
        cluster.round()
    assert len(completed(cluster)) == len(cluster.tasks()) == completions
    assert most == min(concurrent or completions, completions)


def test_completed_job_tasks_are_never_restarted() -> None:
    cluster = ToyCluster()
    cluster.run(a_spec(ENDING, restart=RestartPolicy(condition=RestartCondition.ANY, delay_ns=0)), a_job(2))
    assert {task.desired for task in cluster.tasks()} == {TaskState.COMPLETE}
    cluster.settle()
    kept = [task.id for task in cluster.tasks()]
    cluster.rounds(10)
    assert [task.id for task in cluster.tasks()] == kept


def test_failed_job_run_is_retried_until_it_completes() -> None:
    cluster = ToyCluster()
    cluster.run(a_spec("v1"), a_job(2))
    cluster.until(lambda: len(cluster.running()) == 2)
    failed = cluster.running()[0]
    cluster.report(failed, TaskState.FAILED, error="task: non-zero exit (1)")
    assert cluster.health().health == "degraded"
    cluster.until(lambda: len(cluster.running()) == 2)
    for task in cluster.running():
        assert task.desired is TaskState.COMPLETE
        cluster.report(task, TaskState.COMPLETE, exit_code=0)
    assert cluster.health() == ("healthy", True, "")


def test_job_fails_and_starts_no_new_run_when_attempts_are_exhausted() -> None:
    cluster = ToyCluster()
    cluster.run(a_spec(FLAPPING, restart=RestartPolicy(delay_ns=0, max_attempts=2)), a_job(1))
    cluster.rounds(30)
    assert len(cluster.tasks()) == 3
    cluster.new_leader()
    cluster.rounds(10)
    assert len(cluster.tasks()) == 3
    assert cluster.health().health == "failed"
    assert "is not restarted" in cluster.health().message


def test_new_job_spec_waits_for_old_runs_and_restarts_from_slot_one() -> None:
    cluster = ToyCluster()
    cluster.run(a_spec("v1"), a_job(3, 2))
    cluster.until(lambda: len(cluster.running()) == 2)
    cluster.report(cluster.running()[0], TaskState.COMPLETE)
    cluster.rounds(3)
    cluster.run(a_spec("v2"), a_job(3, 2))
    cluster.until(lambda: cluster.images() == ["v1", "v1"])
    for task in cluster.running():
        cluster.report(task, TaskState.COMPLETE)
    first = [task for task in cluster.live() if task.iteration == 2]
    assert [task.slot for task in first] == [1, 2]
    cluster.until(lambda: cluster.images() == ["v2", "v2"])
    assert {task.iteration for task in cluster.tasks() if cluster.state(task) is TaskState.RUNNING} == {2}
    assert cluster.view.rollouts.get(cluster.service().id) is None


def test_redeploying_an_earlier_job_spec_runs_it_again() -> None:
    cluster = ToyCluster()
    for image in (ENDING, BAD, ENDING):
        cluster.run(a_spec(image, restart=once()), a_job(1))
        cluster.rounds(10)
    assert cluster.service().iteration == 3
    cluster.settle()
    assert [task.iteration for task in completed(cluster)] == [1, 3]


def test_force_update_and_rollback_rerun_a_job_but_an_unchanged_deploy_does_not() -> None:
    cluster = ToyCluster()
    cluster.run(a_spec(ENDING), a_job(1))
    cluster.settle()
    cluster.run(a_spec(ENDING), a_job(1))
    assert cluster.service().iteration == 1
    cluster.submit(ForceUpdate(name="shop_web", principal=TEST_USER))
    cluster.settle()
    cluster.submit(RollbackService(name="shop_web", principal=TEST_USER))
    cluster.settle()
    assert cluster.service().iteration == 3
    assert len(completed(cluster)) == 3


def test_scaling_a_job_adds_or_removes_runs_in_the_current_iteration() -> None:
    cluster = ToyCluster()
    cluster.run(a_spec("v1"), a_job(2))
    cluster.until(lambda: len(cluster.running()) == 2)
    cluster.report(cluster.running()[0], TaskState.COMPLETE)
    cluster.submit(ScaleService(name="shop_web", replicas=4, principal=TEST_USER))
    cluster.until(lambda: len(cluster.running()) == 3)
    assert cluster.service().iteration == 1
    cluster.submit(ScaleService(name="shop_web", replicas=2, principal=TEST_USER))
    cluster.until(lambda: len(unfinished(cluster)) == 1)
    cluster.report(cluster.running()[0], TaskState.COMPLETE)
    assert cluster.health().converged


def test_job_task_history_respects_the_history_limit() -> None:
    cluster = ToyCluster()
    cluster.run(a_spec(ENDING), a_job(1))
    for _ in range(8):
        cluster.settle()
        cluster.submit(ForceUpdate(name="shop_web", principal=TEST_USER))
    cluster.settle()
    assert len(cluster.tasks()) == 5


def test_new_job_iteration_with_fewer_completions_drops_surplus_slots() -> None:
    cluster = ToyCluster()
    cluster.run(a_spec(ENDING), a_job(4))
    cluster.settle()
    cluster.run(a_spec(ENDING, placement=on("node.role == worker")), a_job(1))
    cluster.settle()
    assert {task.slot for task in cluster.tasks()} == {1}


def test_node_failure_reschedules_unfinished_job_runs_but_not_completed_ones() -> None:
    cluster = ToyCluster(nodes=2)
    cluster.run(a_spec("v1"), a_job(2))
    cluster.until(lambda: len(cluster.running()) == 2)
    done, lost = cluster.running()
    cluster.report(done, TaskState.COMPLETE)
    cluster.crash(int(done.node_id[-1]))
    cluster.rounds(5)
    assert len(cluster.tasks()) == 2
    cluster.recover(int(done.node_id[-1]))
    cluster.crash(int(lost.node_id[-1]))
    cluster.until(lambda: any(task.id != lost.id for task in cluster.running()))
    (again,) = [task for task in cluster.running() if task.id != lost.id]
    cluster.report(again, TaskState.COMPLETE)
    assert cluster.health().converged


def test_global_job_runs_on_a_disconnected_node_once_it_reconnects() -> None:
    cluster = ToyCluster(nodes=2)
    cluster.submit(ReportNode(id=NodeId("node2"), state=NodeState.DISCONNECTED))
    cluster.run(a_spec(ENDING), EVERYWHERE)
    cluster.settle()
    assert [task.node_id for task in cluster.tasks()] == ["node1"]
    cluster.recover(2)
    cluster.settle()
    assert [task.node_id for task in cluster.tasks()] == ["node1", "node2"]


def test_global_job_runs_once_per_node_including_nodes_that_join_later() -> None:
    cluster = ToyCluster(nodes=2)
    cluster.run(a_spec(ENDING, placement=on("node.hostname != host3")), EVERYWHERE)
    cluster.settle()
    assert [task.node_id for task in completed(cluster)] == ["node1", "node2"]
    cluster.join(3)
    cluster.join(4)
    cluster.settle()
    assert [task.node_id for task in completed(cluster)] == ["node1", "node2", "node4"]


def test_global_job_stops_on_a_drained_node_and_reruns_when_it_is_active() -> None:
    cluster = ToyCluster(nodes=2)
    cluster.run(a_spec("v1"), EVERYWHERE)
    cluster.until(lambda: len(cluster.running()) == 2)
    cluster.drain(2)
    cluster.until(lambda: len(cluster.running()) == 1)
    cluster.report(cluster.running()[0], TaskState.COMPLETE)
    assert cluster.health().converged
    cluster.drain(2, Availability.ACTIVE)
    cluster.until(lambda: len(cluster.running()) == 1)
    cluster.report(cluster.running()[0], TaskState.COMPLETE)
    assert {task.node_id for task in completed(cluster)} == {"node1", "node2"}


def test_global_job_respects_max_attempts() -> None:
    cluster = ToyCluster(nodes=2)
    cluster.run(a_spec(FLAPPING, restart=RestartPolicy(delay_ns=0, max_attempts=1)), EVERYWHERE)
    cluster.rounds(30)
    assert len(cluster.tasks()) == 4
    assert cluster.health().health == "failed"


def test_evicted_run_of_an_earlier_job_iteration_is_not_replaced() -> None:
    """The new iteration starts from the first slot, one run at a time, which `ToyCluster` checks."""
    cluster = ToyCluster(nodes=2)
    cluster.run(a_spec("v1"), a_job(2, 2))
    cluster.until(lambda: len(cluster.running()) == 2)
    anew = a_spec("v2")
    cluster.submit(
        StageContent(specs=(SpecRow(digest=spec_digest(anew), spec=anew),)),
        SetSpec(name="shop_web", spec=spec_digest(anew), settings=a_job(2, 1), principal=TEST_USER),
        RemoveNode(id=NodeId("node1"), principal=TEST_USER, force=True),
        RemoveNode(id=NodeId("node2"), principal=TEST_USER, force=True),
    )
    assert [task.slot for task in cluster.live()] == [1]


def test_deployment_converges_when_its_job_completes_and_fails_when_it_cannot() -> None:
    for image, outcome in ((ENDING, RevisionState.CONVERGED), (BAD, RevisionState.FAILED)):
        cluster = ToyCluster()
        cluster.run(a_spec(image, restart=once()), a_job(2))
        (revision,) = cluster.view.revisions.values()
        assert revision.state is RevisionState.ROLLING
        cluster.until(lambda cluster=cluster: not cluster.view.revisions_in(RevisionState.ROLLING))
        (revision,) = cluster.view.revisions.values()
        assert revision.state is outcome


def test_job_health_reports_the_number_of_completed_runs() -> None:
    cluster = ToyCluster()
    cluster.run(a_spec("v1"), a_job(3, 1))
    cluster.until(lambda: len(cluster.running()) == 1)
    cluster.report(cluster.running()[0], TaskState.COMPLETE)
    assert cluster.health() == ("progressing", False, "1 of 3 runs have completed")


def test_scaling_a_global_job_is_rejected() -> None:
    cluster = ToyCluster()
    cluster.run(a_spec(ENDING), EVERYWHERE)
    reply = cluster.submit(ScaleService(name="shop_web", replicas=3, principal=TEST_USER))
    assert isinstance(reply, Rejected)
    assert reply.code == "service.scale.global"


def test_job_run_marked_for_removal_does_not_count_even_if_it_completes() -> None:
    """The slot already has a new run, so counting the old one would allow two concurrent runs."""
    cluster = ToyCluster()
    cluster.run(a_spec(), a_job(3, concurrent=1))
    cluster.until(lambda: bool(cluster.running()))
    (first,) = cluster.running()
    for replicas in (0, 3):
        cluster.submit(ScaleService(name="shop_web", replicas=replicas, principal=TEST_USER))
    cluster.report(first, TaskState.COMPLETE)
    (second,) = cluster.live()
    assert (second.slot, second.id != first.id) == (1, True)
    cluster.rounds(3)
    for _ in range(3):
        (run,) = cluster.running()
        cluster.report(run, TaskState.COMPLETE)
        cluster.rounds(3)
    assert cluster.health().converged
    assert len(completed(cluster)) == 3


def test_scaling_a_job_down_also_removes_history_of_earlier_iterations() -> None:
    """The history is removed in the same decision, which `ToyCluster` checks after each log entry."""
    cluster = ToyCluster()
    cluster.run(a_spec(), a_job(2))
    cluster.until(lambda: len(cluster.running()) == 2)
    for task in cluster.running():
        cluster.report(task, TaskState.COMPLETE)
    cluster.run(a_spec("v2"), a_job(2))
    assert len(cluster.tasks()) == 4
    cluster.submit(ScaleService(name="shop_web", replicas=1, principal=TEST_USER))
    assert {task.slot for task in cluster.live()} == {1}
    cluster.rounds(3)
    assert {task.slot for task in cluster.tasks()} == {1}
