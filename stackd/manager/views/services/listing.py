"""Public views of services."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from stackd.api.views import CanaryView, OutcomeView, PortView, RefusalView, RolloutView, ServiceView, rfc3339
from stackd.base.ids import SpecDigest
from stackd.base.time import Instant
from stackd.engine.outcome.mirror_moves import describe_awaited_move
from stackd.engine.outcome.service_outcomes import outcome_of
from stackd.engine.schedule.stuck_tasks import find_stuck_task
from stackd.engine.slots.health import PROGRESSING, service_condition
from stackd.engine.slots.jobs.runs import runs_of
from stackd.engine.slots.ordering.start_order import dependencies_of, startup_blockers
from stackd.engine.slots.ordering.update_order import update_blockers
from stackd.engine.slots.slots import is_live
from stackd.engine.state.model import Service, Task
from stackd.engine.state.model.outcomes import OutcomeState
from stackd.engine.state.status import Rollout
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.view import View
from stackd.manager.core.canary_counts import CanaryCounts
from stackd.manager.views.nodes.outdated_nodes import describe_outdated_nodes
from stackd.manager.views.releases.canaries import canary_progress, canary_view
from stackd.manager.views.releases.ending import has_deadline
from stackd.manager.views.releases.later_images import sync_warning
from stackd.manager.views.releases.notices import kill_warning
from stackd.manager.views.replica_counts import desired_task_count
from stackd.manager.views.services.health import is_converged, reported_health
from stackd.manager.views.services.phases import is_starting, watched_seconds
from stackd.manager.views.services.problems import Troubles, service_problem
from stackd.manager.views.services.runs import runs_view
from stackd.manager.views.services.tasks import port_view
from stackd.spec.diff.changes import as_json
from stackd.spec.stack import TaskSpec
from stackd.spec.stack.redact import redact_values


def service_view(
    view: View,
    service: Service,
    troubles: Troubles | None = None,
    now: Instant | None = None,
    canaries: CanaryCounts | None = None,
) -> ServiceView:
    """Return the API representation of a service. `troubles` has each service's health diagnosis, if the caller has already
    computed them.
    """
    row = view.specs.get(service.spec)
    live = [task for task in view.tasks_of_service(service.id) if is_live(task)]
    running = [task for task in live if view.status_of(task.id).state == TaskState.RUNNING]
    trouble = service_condition(view, service) if troubles is None else troubles[service.id]
    health, message = reported_health(view, service, trouble)
    rollout, canaries = view.rollouts.get(service.id), canaries or CanaryCounts()
    if health == PROGRESSING:
        message = canary_progress(view, service, canaries, now or view.now) or message
    problem = service_problem(view, service, trouble, now)
    return ServiceView(
        id=service.id,
        name=service.name,
        stack=service.stack,
        mode=service.settings.mode.value,
        image=row.spec.container.image if row else "",
        replicas=desired_task_count(view, service),
        running=len(running),
        updated=sum(task.spec == service.spec and not task.is_canary for task in running),
        converged=is_converged(view, service, trouble),
        health=health,
        message=message or describe_outdated_nodes(view, service) or describe_awaited_move(view, service),
        ports=tuple(_ports(view, row.spec, running)) if row else (),
        version=service.version,
        spec_version=service.submitted.spec_version,
        spec_digest=service.spec,
        rollout=_rollout_view(rollout, canary_view(view, service, rollout, canaries)) if rollout else None,
        frozen=service.frozen,
        removing=service.removing,
        stopped=service.stop is not None,
        override=service.override,
        sync_warning=sync_warning(view, service),
        revision=service.revision,
        created_at=rfc3339(service.created_at),
        updated_at=rfc3339(service.updated_at),
        completed=len(runs_of(view, service).completed) if service.iteration else 0,
        iteration=service.iteration,
        refused=_refusal_view(view, service) if trouble else None,
        failures=sum(task.failures for task in live) if trouble else 0,
        problem=problem,
        waits_for=_awaited_dependencies(view, service) if trouble else (),
        depends_on=tuple(one.name for one in dependencies_of(view, service)),
        kill_warning=kill_warning(view, service, now or view.now),
        has_previous=service.previous is not None,
        runs=runs_view(view, service),
        outcome=_outcome_view(view, service, live),
        is_starting=is_starting(view, service, trouble, problem, now or view.now),
        watched_seconds=watched_seconds(view, service, now or view.now) if health == PROGRESSING else 0,
    )


def _outcome_view(view: View, service: Service, live: list[Task]) -> OutcomeView | None:
    if service.id not in view.outcomes:
        return None
    outcome = outcome_of(view, service)
    own = (task for task in live if task.spec == service.submitted.spec and task.created_at >= outcome.since)
    return OutcomeView(
        state=outcome.state.value,
        cause=outcome.cause.kind.value if outcome.cause else "",
        message=outcome.cause.detail if outcome.cause else "",
        rollback=outcome.rollback.detail if outcome.rollback else "",
        has_deadline=has_deadline(view, service),
        has_converged=outcome.has_converged,
        crashes=0 if outcome.state is OutcomeState.CONVERGED else sum(task.failures for task in own),
    )


def _awaited_dependencies(view: View, service: Service) -> tuple[str, ...]:
    return tuple(sorted({*startup_blockers(view, service), *(one.service.name for one in update_blockers(view, service))}))


def _refusal_view(view: View, service: Service) -> RefusalView | None:
    refusal = find_stuck_task(view, service)
    return RefusalView(reason=refusal.reason, at=rfc3339(refusal.at)) if refusal else None


def _rollout_view(rollout: Rollout, canary: CanaryView | None) -> RolloutView:
    return RolloutView(
        state=rollout.state.value,
        message=rollout.message,
        started_at=rfc3339(rollout.started_at),
        completed_at=rfc3339(rollout.completed_at),
        total=rollout.total,
        done=rollout.done,
        failed=len(rollout.failed),
        canary=canary,
    )


def _ports(view: View, spec: TaskSpec, running: Iterable[Task]) -> Iterator[PortView]:
    """Yield a service's published ports. A port without a fixed number is shown with the numbers that its tasks received."""
    given = {port for task in running for port in view.status_of(task.id).ports} if spec.ports else set()
    for port in spec.ports:
        same = [one for one in given if not port.published and (one.protocol, one.target) == (port.protocol, port.target)]
        yield from map(port_view, sorted(same, key=lambda one: one.published) or (port,))


def spec_json(view: View, digest: SpecDigest, *, values: bool = True) -> Any:
    """Return the stored task spec with this digest as JSON-compatible data, in which secrets appear only as names and digests.
    If `values` is False, also redact passwords in its other fields.
    """
    row = view.specs.get(digest)
    return as_json(row.spec if values else redact_values(row.spec)) if row else None
