"""Tests of the forecast: the order and number of predicted task events, and its limits."""

from __future__ import annotations

from collections import Counter

import pytest

from stackd.base.records import encode
from stackd.base.time import HOUR, MILLISECOND, SECOND, Duration
from stackd.engine import forecast as module
from stackd.engine.admit.inputs import Applied, ApplyStacks, Input, RemoveService, ScaleService, StageContent
from stackd.engine.forecast import RUNNING, Forecast, TaskTimings, forecast
from stackd.engine.slots.health import service_health
from stackd.engine.state.model import SpecRow
from stackd.engine.state.model.manifest import ServiceManifest, StackManifest
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import Owner
from stackd.spec.stack import (
    Dependency,
    DependencyCondition,
    Resources,
    ServiceMode,
    ServiceSettings,
    TaskSpec,
    UpdateConfig,
    UpdateOrder,
)
from stackd.spec.stack.digest import spec_digest
from tests.support.builders.engine import TEST_USER, ToyCluster, a_spec, on, settings


def a_cluster(replicas: int = 3, *, nodes: int = 2, **fields: object) -> ToyCluster:
    """Return a cluster in which `shop_web` is running."""
    cluster = ToyCluster(nodes=nodes)
    cluster.run(a_spec(), settings(replicas, **fields))
    cluster.settle()
    return cluster


def run_forecast(cluster: ToyCluster, *inputs: Input, pace: TaskTimings | None = None) -> Forecast:
    return forecast(cluster.store.fork(), inputs, cluster.now, pace)


def actions(result: Forecast) -> Counter[str]:
    return Counter(event.action for event in result.moments)


def scale(replicas: int) -> ScaleService:
    return ScaleService(name="shop_web", replicas=replicas, principal=TEST_USER)


def deployment(spec: TaskSpec, wanted: ServiceSettings) -> tuple[Input, Input]:
    """Return the inputs that deploy `shop_web` with the given spec and settings."""
    manifest = ServiceManifest(name="web", spec=spec_digest(spec), settings=wanted)
    stack = StackManifest(name="shop", owner=Owner(file="shop.yaml"), services=(manifest,))
    stage = StageContent(specs=(SpecRow(digest=spec_digest(spec), spec=spec),))
    return stage, ApplyStacks(label="next", stacks=(stack,), principal=TEST_USER)


def update(cluster: ToyCluster, spec: TaskSpec | None = None) -> Forecast:
    """Return the forecast for deploying `shop_web` with a new spec."""
    return run_forecast(cluster, *deployment(spec or a_spec("v2"), cluster.service().settings))


def test_plan_simulation_of_scaling_up_creates_and_starts_the_missing_tasks() -> None:
    cluster = a_cluster(3)
    result = run_forecast(cluster, scale(5))
    assert result.replies == (Applied(changed=True, version=result.replies[0].version),)  # type: ignore[union-attr]
    assert actions(result) == {"created": 2, "running": 2}
    assert [event.after for event in result.moments if event.action == "running"] == [700 * MILLISECOND] * 2
    assert result.lowest[cluster.service().id] == 3
    assert result.complete


def test_plan_simulation_of_scaling_down_stops_the_surplus_tasks() -> None:
    cluster = a_cluster(3)
    result = run_forecast(cluster, scale(1))
    assert actions(result) == {"stopped": 2}
    assert result.lowest[cluster.service().id] == 1


def test_plan_simulation_predicts_that_a_removed_service_is_gone() -> None:
    cluster = a_cluster(3)
    result = run_forecast(cluster, RemoveService(name="shop_web", principal=TEST_USER))
    assert actions(result) == {"stopped": 3}
    assert len(result.view.tasks) == len(result.view.services) == 0


@pytest.mark.parametrize(("order", "lowest"), [(UpdateOrder.STOP_FIRST, 2), (UpdateOrder.START_FIRST, 3)])
def test_plan_simulation_of_a_rolling_update_follows_the_update_order(order: UpdateOrder, lowest: int) -> None:
    cluster = a_cluster(3, update=UpdateConfig(monitor_ns=0, order=order))
    result = update(cluster)
    service = result.view.service_named("shop_web")
    assert service is not None
    assert actions(result)["running"] == actions(result)["stopped"] == 3
    assert result.lowest[service.id] == lowest
    assert service_health(result.view, service).converged


def test_plan_simulation_gives_a_reason_for_created_tasks() -> None:
    assert {event.reason for event in run_forecast(a_cluster(3), scale(5)).moments if event.action == "created"} != {""}


def test_plan_simulation_includes_the_update_delay_in_its_duration() -> None:
    quick = update(a_cluster(3, update=UpdateConfig(monitor_ns=0)))
    slow = update(a_cluster(3, update=UpdateConfig(monitor_ns=0, delay_ns=Duration(10 * SECOND))))
    ends = [next(iter(result.settled_after.values())) for result in (quick, slow)]
    assert ends[1] - ends[0] == 20 * SECOND


def test_plan_simulation_continues_an_update_that_is_in_its_delay() -> None:
    """The forecast starts without timers, so it must derive the deadline from the rollout record."""
    cluster = a_cluster(3, update=UpdateConfig(monitor_ns=0, delay_ns=Duration(10 * SECOND)))
    cluster.run(a_spec("v2"), cluster.service().settings)
    cluster.until(lambda: cluster.images().count("v2") == 1)
    cluster.rounds(5)
    result = run_forecast(cluster)
    service = result.view.service_named("shop_web")
    assert service is not None
    assert service_health(result.view, service).converged
    assert actions(result)["running"] == 2


def test_plan_simulation_never_runs_a_task_that_is_stopped_while_preparing() -> None:
    cluster = ToyCluster(nodes=1)
    cluster.run(a_spec(), settings(2))
    cluster.until(lambda: all(cluster.state(task) is TaskState.PREPARING for task in cluster.tasks()))
    result = run_forecast(
        cluster, RemoveService(name="shop_web", principal=TEST_USER), pace=TaskTimings(stop_ns=Duration(SECOND))
    )
    assert actions(result) == {}
    assert len(result.view.tasks) == 0


def test_plan_simulation_expects_no_reports_from_a_down_node() -> None:
    cluster = a_cluster(4, nodes=2)
    cluster.crash(2)
    cluster.settle()
    result = run_forecast(cluster, RemoveService(name="shop_web", principal=TEST_USER))
    left = {task.node_id for task in result.view.tasks.values()}
    assert left <= {"node2"}


def test_plan_simulation_reports_a_task_with_insufficient_resources() -> None:
    cluster = a_cluster(1)
    cluster.deploy(("web", a_spec(), settings(1)), ("big", a_spec(reservations=Resources(nano_cpus=99 * 10**9)), settings(1)))
    result = run_forecast(cluster)
    service = result.view.service_named("shop_big")
    assert service is not None
    health = service_health(result.view, service)
    assert not health.converged
    assert "insufficient resources" in health.message


def test_plan_simulation_terminates_when_no_node_meets_a_constraint() -> None:
    cluster = a_cluster(2)
    result = update(cluster, a_spec("v2", placement=on("node.labels.disk == ssd")))
    assert result.complete
    assert "running" not in actions(result)


def test_plan_simulation_does_not_modify_the_original_store() -> None:
    cluster = a_cluster(3)
    before = b"".join(cluster.store.freeze().chunks())
    run_forecast(cluster, scale(9))
    run_forecast(cluster, RemoveService(name="shop_web", principal=TEST_USER))
    assert b"".join(cluster.store.freeze().chunks()) == before


def test_plan_simulation_is_deterministic() -> None:
    cluster = a_cluster(3)
    answers = [run_forecast(cluster, scale(9)) for _ in range(2)]
    assert encode([event.task for event in answers[0].moments]) == encode([event.task for event in answers[1].moments])


def test_plan_simulation_is_cut_off_at_its_time_horizon() -> None:
    cluster = a_cluster(4, update=UpdateConfig(monitor_ns=0, delay_ns=Duration(10 * HOUR)))
    result = update(cluster)
    assert not result.complete
    assert actions(result)["running"] == 3


def test_plan_simulation_completes_job_runs_and_then_starts_the_dependent_service() -> None:
    cluster = a_cluster(1)
    after_job = Dependency(service="job", condition=DependencyCondition.COMPLETED)
    jobs = settings(4, mode=ServiceMode.REPLICATED_JOB, max_concurrent=2)
    web = ServiceManifest(name="web", spec=cluster.service().spec, settings=cluster.service().settings)
    job = ServiceManifest(name="job", spec=web.spec, settings=jobs)
    late = ServiceManifest(name="late", spec=web.spec, settings=settings(1, depends_on=(after_job,)))
    stack = StackManifest(name="shop", owner=Owner(file="shop.yaml"), services=(web, job, late))
    result = run_forecast(cluster, ApplyStacks(label="x", stacks=(stack,), principal=TEST_USER))
    assert result.complete
    assert all(service_health(result.view, service).converged for service in result.view.services.values())
    begun = [event for event in result.moments if event.action == RUNNING]
    assert len(begun) == 5
    assert 10 * SECOND < begun[-1].after < 20 * SECOND


@pytest.mark.parametrize("limit", ["EVENTS_MAX", "SCANNED_TASKS_MAX"])
def test_plan_simulation_is_incomplete_when_it_reaches_a_work_limit(limit: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, limit, 5)
    assert not update(a_cluster(4)).complete


def test_abandoned_plan_simulation_stops_early() -> None:
    cluster = a_cluster(3)
    asked: list[None] = []

    def abandoned() -> bool:
        asked.append(None)
        return len(asked) > 2

    result = forecast(cluster.store.fork(), (scale(9),), cluster.now, abandoned=abandoned)
    assert not result.complete
    assert len(asked) == 3
