"""Tests that the cost of an engine step depends on its changes, not on the size of the cluster.

Cost is measured in row lookups, which are independent of the machine's load.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

import pytest

from stackd.base.records import encode
from stackd.engine.admit.inputs import CreateService, ReportTasks, ScaleService, StageContent
from stackd.engine.state import draft
from stackd.engine.state.model import SpecRow
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.task_state import TaskState
from stackd.engine.step import Decision, step
from stackd.spec.stack import Dependency, DependencyCondition, RestartPolicy, ServiceMode
from stackd.spec.stack.digest import spec_digest
from tests.support.builders.engine import TEST_USER, ToyCluster, a_spec, settings
from tests.support.builders.network import a_network, run_on
from tests.unit.engine.step_cost_support import Lookups

pytestmark = pytest.mark.slow


@pytest.fixture
def lookups(monkeypatch: pytest.MonkeyPatch) -> Lookups:
    return Lookups(monkeypatch)


def a_running_cluster(nodes: int, *services: tuple[str, int]) -> ToyCluster:
    cluster = ToyCluster(nodes=nodes, checked=False)
    cluster.deploy(*((name, a_spec(name), settings(replicas)) for name, replicas in services))
    report_all(cluster, TaskState.RUNNING)
    cluster.store.view.flush_indexes()  # flush the indexes now, so that the measured step does not pay for it
    return cluster


def report_all(cluster: ToyCluster, state: TaskState) -> None:
    for node in list(cluster.view.nodes.values()):
        tasks = cluster.view.tasks_of_node(node.id)
        reports = tuple(TaskStatus(id=task.id, state=state, at=cluster.now, running_at=cluster.now) for task in tasks)
        cluster.submit(ReportTasks(node_id=node.id, statuses=reports))


def report_one(cluster: ToyCluster, lookups: Lookups, state: TaskState) -> int:
    """Return the number of row lookups caused by one task status report."""
    cluster.store.view.flush_indexes()  # flush the indexes now, so that the measured step does not pay for it
    task = cluster.live()[0]
    report = TaskStatus(id=task.id, state=state, at=cluster.now, running_at=cluster.now)
    return lookups.of(lambda: cluster.submit(ReportTasks(node_id=task.node_id, statuses=(report,))))


def test_cost_of_replacing_a_task_is_independent_of_node_count(lookups: Lookups) -> None:
    few, many = (a_running_cluster(nodes, ("web", 8), ("db", 8)) for nodes in (10, 300))
    assert report_one(many, lookups, TaskState.FAILED) <= 1.1 * report_one(few, lookups, TaskState.FAILED)


def test_cost_of_replacing_a_task_is_independent_of_replica_count(lookups: Lookups) -> None:
    small, large = (a_running_cluster(10, ("web", replicas)) for replicas in (12, 400))
    assert report_one(large, lookups, TaskState.FAILED) <= 1.1 * report_one(small, lookups, TaskState.FAILED)


def test_cost_of_creating_a_service_is_independent_of_the_number_of_services(lookups: Lookups) -> None:
    cluster, row = ToyCluster(checked=False), SpecRow(digest=spec_digest(a_spec()), spec=a_spec())
    cluster.submit(StageContent(specs=(row,)))
    commands = (
        CreateService(name=f"s{n}", stack="", spec=row.digest, settings=settings(0), principal=TEST_USER) for n in range(50)
    )
    costs = [lookups.of(partial(cluster.submit, command)) for command in commands]
    assert len(cluster.view.services) == 50
    assert costs[-1] == costs[1]


def test_exhausted_network_is_searched_once_for_all_waiting_tasks(lookups: Lookups) -> None:
    def cost_of_waiting(replicas: int) -> int:
        cluster = ToyCluster(checked=False)
        return lookups.of(lambda: run_on(cluster, a_network(subnet="10.9.0.0/24"), replicas=replicas))

    few, many = cost_of_waiting(300), cost_of_waiting(500)
    assert many - few < 200 * 200  # each search checks all 254 addresses, more than once


def test_cost_of_a_status_report_is_independent_of_other_starting_tasks(lookups: Lookups) -> None:
    few, many = (ToyCluster(nodes=10, checked=False) for _ in range(2))
    few.deploy(("web", a_spec(), settings(12)))
    many.deploy(("web", a_spec(), settings(400)))
    assert report_one(many, lookups, TaskState.RUNNING) <= 1.1 * report_one(few, lookups, TaskState.RUNNING)


@pytest.mark.parametrize("condition", [DependencyCondition.STARTED, DependencyCondition.HEALTHY])
def test_cost_of_a_status_report_is_independent_of_the_size_of_a_dependency(
    lookups: Lookups, condition: DependencyCondition
) -> None:
    waits = settings(1, depends_on=(Dependency(service="db", condition=condition),))
    costs = []
    for replicas in (12, 400):
        cluster = ToyCluster(nodes=10, checked=False)
        cluster.deploy(("db", a_spec(), settings(replicas)), ("web", a_spec(), waits))
        cluster.store.view.flush_indexes()  # flush the indexes now, so that the measured step does not pay for it
        task = cluster.live("shop_db")[0]
        report = TaskStatus(id=task.id, state=TaskState.PREPARING, at=cluster.now)
        costs.append(lookups.of(partial(cluster.submit, ReportTasks(node_id=task.node_id, statuses=(report,)))))
    assert costs[1] <= 1.1 * costs[0]


def test_cost_of_deploying_a_stack_is_independent_of_other_stacks(lookups: Lookups) -> None:
    costs = []
    for stacks in (5, 150):
        cluster = ToyCluster(nodes=3, checked=False)
        for number in range(stacks):
            cluster.deploy(("web", a_spec(f"web{number}"), settings(0)), stack=f"stack{number}")
        costs.append(lookups.of(partial(cluster.deploy, ("web", a_spec("one more"), settings(0)), stack="another")))
    assert costs[1] <= 1.1 * costs[0]


def a_running_job(runs: int, concurrent: int = 0) -> ToyCluster:
    cluster = ToyCluster(nodes=10, checked=False)
    cluster.deploy(("web", a_spec(), settings(runs, mode=ServiceMode.REPLICATED_JOB, max_concurrent=concurrent)))
    report_all(cluster, TaskState.RUNNING)
    cluster.store.view.flush_indexes()  # flush the indexes now, so that the measured step does not pay for it
    return cluster


@pytest.mark.parametrize("state", [TaskState.COMPLETE, TaskState.FAILED], ids=lambda state: state.word)
def test_cost_of_finishing_a_job_run_is_independent_of_job_size(lookups: Lookups, state: TaskState) -> None:
    few, many = (a_running_job(runs) for runs in (12, 400))
    assert report_one(many, lookups, state) <= 1.1 * report_one(few, lookups, state)


def test_cost_of_starting_a_job_run_is_independent_of_completed_runs(lookups: Lookups) -> None:
    cluster = a_running_job(100, concurrent=3)
    costs = []
    for _ in range(90):
        task = next(task for task in cluster.live() if cluster.state(task) is not TaskState.COMPLETE)
        done = TaskStatus(id=task.id, state=TaskState.COMPLETE, at=cluster.now)
        report = ReportTasks(node_id=task.node_id, statuses=(done,))
        costs.append(lookups.of(partial(cluster.submit, report)))
    assert len(cluster.tasks()) == 93
    assert max(costs) <= 1.2 * min(costs)


@pytest.mark.parametrize("mode", [ServiceMode.GLOBAL, ServiceMode.GLOBAL_JOB])
@pytest.mark.parametrize("state", [TaskState.RUNNING, TaskState.FAILED], ids=lambda state: state.word)
def test_cost_of_a_global_task_report_is_independent_of_node_count(
    lookups: Lookups, mode: ServiceMode, state: TaskState
) -> None:
    costs = []
    for nodes in (10, 300):
        cluster = ToyCluster(nodes=nodes, checked=False)
        cluster.deploy(("web", a_spec(), settings(mode=mode)))
        costs.append(report_one(cluster, lookups, state))
    assert costs[1] <= 1.1 * costs[0]


def test_cost_of_a_report_during_a_global_update_is_linear_in_the_node_count(lookups: Lookups) -> None:
    """Each pass of an update counts the replicas that serve."""
    costs = []
    for nodes in (20, 300):
        cluster = ToyCluster(nodes=nodes, checked=False)
        for image in ("v1", "v2"):
            cluster.deploy(("web", a_spec(image), settings(mode=ServiceMode.GLOBAL)))
            if image == "v1":
                report_all(cluster, TaskState.RUNNING)
        (first, *_) = [task for task in cluster.live() if task.rollout]
        report = TaskStatus(id=first.id, state=TaskState.READY, at=cluster.now)
        costs.append(lookups.of(partial(cluster.submit, ReportTasks(node_id=first.node_id, statuses=(report,)))))
    assert costs[1] - costs[0] <= 4 * (300 - 20)


def deploying(services: int, lookups: Lookups) -> int:
    return lookups.of(lambda: a_running_cluster(3, *((f"s{number}", 1) for number in range(services))))


def test_cost_of_a_deployment_is_linear_in_the_number_of_services(lookups: Lookups) -> None:
    assert deploying(100, lookups) <= 1.1 * 10 * deploying(10, lookups)


def continuing(cluster: ToyCluster, decision: Decision, lookups: Lookups) -> Iterator[int]:
    """Yield the cost of each follow-up log entry of a large decision, minus one lookup per task for finding the filled
    slots.
    """
    while decision.rest is not None:
        assert decision.transaction is not None
        cluster.store.apply(cluster.store.index + 1, encode(decision.transaction))
        before = lookups.count
        decision = step(cluster.view, [decision.rest], cluster.now, cluster.entropy)
        yield lookups.count - before - len(cluster.view.tasks)


def test_each_log_entry_of_a_large_scale_up_has_the_same_cost(lookups: Lookups, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(draft, "CHANGES_MAX", 200)
    cluster = ToyCluster(nodes=10, checked=False)
    cluster.deploy(("web", a_spec(), settings(0)))
    grow = ScaleService(name="shop_web", replicas=900, principal=TEST_USER)
    costs = list(continuing(cluster, step(cluster.view, [grow], cluster.now, cluster.entropy), lookups))
    assert len(costs) >= 9
    assert max(costs[:-1]) <= 1.2 * min(costs[:-1])


def test_tasks_that_do_not_fit_into_one_raft_log_entry_are_created_over_several(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(draft, "CHANGES_MAX", 20)
    cluster = ToyCluster(nodes=3)
    cluster.deploy(("web", a_spec(), settings(40)), ("db", a_spec(), settings(30)))
    assert sorted(task.slot for task in cluster.live("shop_web")) == list(range(1, 41))
    assert sorted(task.slot for task in cluster.live("shop_db")) == list(range(1, 31))
    assert all(task.node_id for task in (*cluster.live("shop_web"), *cluster.live("shop_db")))


def test_changes_during_a_scale_up_that_spans_several_raft_log_entries_are_not_missed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(draft, "CHANGES_MAX", 20)
    cluster = ToyCluster(nodes=3, checked=False)  # the steps are not idempotent until the scale-up is complete
    cluster.deploy(("web", a_spec(restart=RestartPolicy(delay_ns=0)), settings(1)))
    grow = ScaleService(name="shop_web", replicas=30, principal=TEST_USER)
    decision = step(cluster.view, [grow], cluster.now, cluster.entropy)
    shrink = ScaleService(name="shop_web", replicas=12, principal=TEST_USER)
    assert decision.transaction is not None
    assert decision.rest is not None
    cluster.store.apply(cluster.store.index + 1, encode(decision.transaction))
    cluster.report(cluster.live()[0], TaskState.FAILED, error="killed")
    cluster.submit(shrink)
    cluster.submit(decision.rest)
    assert sorted(task.slot for task in cluster.live()) == list(range(1, 13))
