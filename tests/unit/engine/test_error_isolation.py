"""Tests that an error in one service or engine stage does not affect the others, including after a leader change."""

from __future__ import annotations

import functools
from typing import Any

import pytest

from stackd.engine import reconcile, step
from stackd.engine.admit.inputs import FullPass, ReportTasks, ScaleService
from stackd.engine.allocate import allocator
from stackd.engine.orchestrate import global_service, jobs, lifecycle, replicated
from stackd.engine.outcome import revision_results
from stackd.engine.schedule import scheduler
from stackd.engine.slots import reaper
from stackd.engine.slots.ordering import start_order as dependencies
from stackd.engine.slots.slot_set import SlotSet
from stackd.engine.state.model import Service
from stackd.engine.state.status import Rollout
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.view import TABLE_OF
from stackd.spec.stack import Dependency, Port, PublishMode, ServiceMode, ServiceSettings
from tests.support.builders.engine import ENDING, TEST_USER, ToyCluster, a_spec, settings

BAD_SERVICE = "shop_bad"

MODES = {
    "replicated": settings(2),
    "global": settings(mode=ServiceMode.GLOBAL),
    "replicated job": settings(2, mode=ServiceMode.REPLICATED_JOB),
    "global job": settings(mode=ServiceMode.GLOBAL_JOB),
    "dependent": settings(1, depends_on=(Dependency(service="web"),)),
}

STAGES = [
    ("replicated", reconcile, "count_failures"),
    ("replicated", reconcile, "advance_slot"),
    ("replicated", lifecycle, "_restart_ended"),
    ("replicated", lifecycle, "_start_due"),
    ("replicated", replicated, "reconcile"),
    ("global", global_service, "reconcile"),
    ("replicated job", jobs, "reconcile_replicated"),
    ("global job", jobs, "reconcile_global"),
    ("dependent", reconcile, "waits_for_dependencies"),
    ("dependent", dependencies, "_unmet_condition"),
    ("replicated", reconcile, "update"),
    ("replicated", reconcile, "update_rollout_message"),
    ("replicated", reaper, "reap"),
    ("replicated", scheduler, "_assign_group"),
    ("replicated", allocator, "_allocate_service"),
]


def inject_fault(monkeypatch: pytest.MonkeyPatch, module: Any, name: str) -> None:
    """Patch a function to raise when its arguments include the service `shop_bad` or its ID."""
    original = getattr(module, name)

    def failing(*arguments: Any, **others: Any) -> Any:
        view = arguments[0]
        named = [view.service] if isinstance(view, SlotSet) else arguments[1:]
        for one in named:
            service = one if isinstance(one, Service) else view.services.get(one) if isinstance(one, str) else None
            if service is not None and service.name == BAD_SERVICE:
                raise RuntimeError("planted")
        return original(*arguments, **others)

    monkeypatch.setattr(module, name, failing)


def deploy(cluster: ToyCluster, bad: ServiceSettings) -> None:
    image = ENDING if bad.mode in (ServiceMode.REPLICATED_JOB, ServiceMode.GLOBAL_JOB) else "v1"
    port = Port(target=80, published=8080, mode=PublishMode.HOST)
    cluster.deploy(("bad", a_spec(image, ports=(port,)), bad), ("web", a_spec("v1"), settings(2)))


@pytest.mark.parametrize(("mode", "module", "name"), STAGES, ids=[f"{row[1].__name__}.{row[2]}" for row in STAGES])
def test_internal_error_in_any_engine_stage_halts_only_the_affected_service(
    mode: str, module: Any, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = ToyCluster(nodes=2, checked=False)
    inject_fault(monkeypatch, module, name)
    deploy(cluster, MODES[mode])
    cluster.until(lambda: cluster.health("shop_web").converged)
    assert cluster.service(BAD_SERVICE).frozen == "RuntimeError: planted"
    assert cluster.health(BAD_SERVICE).health == "failed"
    for _ in range(3):
        cluster.new_leader()
    cluster.submit(ScaleService(name="shop_web", replicas=3, principal=TEST_USER))
    cluster.until(lambda: cluster.health("shop_web").converged)
    assert cluster.event_kinds().count("service.frozen") == 1
    monkeypatch.undo()
    cluster.new_leader()
    cluster.settle()


@pytest.mark.parametrize(
    ("module", "name", "stage"),
    [
        (step, "allocate_addresses", "allocate_addresses"),
        (step, "schedule_tasks", "schedule_tasks"),
        (step, "finish_revisions", "finish_revisions"),
        (revision_results, "revision_result", "finish_revisions"),
    ],
)
def test_engine_stage_that_fails_for_all_services_is_skipped_and_emits_one_event(
    module: Any, name: str, stage: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = ToyCluster(checked=False)

    @functools.wraps(getattr(module, name))
    def failing(*arguments: Any, **others: Any) -> Any:
        raise RuntimeError("planted")

    with monkeypatch.context() as patched:
        patched.setattr(module, name, failing)
        deploy(cluster, settings(1))
        cluster.rounds(5)
    faults = [event for event in cluster.view.events_after(0) if event.kind == "engine.fault"]
    assert [(event.subject, event.message) for event in faults] == [(stage, "RuntimeError: planted")]
    cluster.new_leader()
    cluster.settle()


def test_malformed_status_report_does_not_block_other_reports() -> None:
    cluster = ToyCluster(nodes=2, checked=False)
    cluster.run(a_spec(), settings(2))
    cluster.settle()
    good, other = cluster.running()
    nonsense: Any = ReportTasks(node_id=good.node_id, statuses=(None,))  # type: ignore[arg-type]
    status = cluster.view.status_of(other.id)
    failed = type(status)(id=other.id, state=TaskState.FAILED, at=cluster.now, error="gone")
    cluster.submit(nonsense, ReportTasks(node_id=other.node_id, statuses=(failed,)))
    assert cluster.state(other) is TaskState.FAILED
    cluster.settle()


def test_inconsistent_rollout_record_does_not_block_other_services() -> None:
    cluster = ToyCluster(checked=False)
    deploy(cluster, settings(1))
    cluster.settle()
    odd = Rollout(
        service_id=cluster.service(BAD_SERVICE).id,
        generation=-1,
        state="nothing",  # type: ignore[arg-type]
        target=cluster.service(BAD_SERVICE).spec,
        started_at=cluster.now,
        total=-5,
    )
    cluster.store._tables.write(TABLE_OF[type(odd)], odd.key, odd)
    cluster.submit(FullPass())
    cluster.new_leader()
    cluster.submit(ScaleService(name="shop_web", replicas=3, principal=TEST_USER))
    cluster.until(lambda: len(cluster.running("shop_web")) == 3)
