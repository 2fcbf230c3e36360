"""Startup order within a stack: the `depends_on` conditions that must hold before a service gets its first tasks.

Only a service without tasks waits: a new service, one scaled up from zero, or a new iteration of a job. Later restarts and
updates of its dependencies do not affect it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import assert_never

from stackd.base.ids import NodeId, ServiceId
from stackd.base.time import Instant
from stackd.engine.slots.jobs.runs import runs_of, wanted_completions
from stackd.engine.slots.readiness import healthy_at, is_loading
from stackd.engine.slots.slots import accepts_tasks, is_live, slots_of, spec_of
from stackd.engine.state.draft import Draft
from stackd.engine.state.indexes.task_counts import running_of
from stackd.engine.state.model import Service
from stackd.engine.state.routes.inner_ports import is_inner_tier
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.view import View
from stackd.spec.stack import Dependency, DependencyCondition, ServiceMode

_FEW_TASKS = 10


def waits_for_dependencies(draft: Draft, service: Service) -> bool:
    """Return True if a service without tasks must wait for its `depends_on` conditions. If a dependency will count as healthy
    at a known time, schedule another check for then.
    """
    for dependency in service.settings.depends_on:
        draft.wake(_next_healthy_at(draft, service, dependency), service.id)
    return any(unmet_dependencies(draft, service))


def startup_wait_reason(view: View, service: Service) -> str:
    """Describe the first dependency that keeps a service from getting its first tasks, or return ""."""
    if has_started(view, service):
        return ""
    return next(unmet_dependencies(view, service), "")


def startup_blockers(view: View, service: Service) -> list[str]:
    """Return the names of the dependencies that keep a service from getting its first tasks."""
    wanted = service.settings.depends_on
    if not wanted or has_started(view, service):
        return []
    return [_full_name(service, one) for one in wanted if _unmet_condition(view, service, one)]


def unmet_dependencies(view: View, service: Service) -> Iterator[str]:
    """Yield a message for each unmet `depends_on` condition of the service."""
    return (why for one in service.settings.depends_on if (why := _unmet_condition(view, service, one)))


def dependencies_of(view: View, service: Service) -> Iterator[Service]:
    """Yield the existing services that the service depends on."""
    rows = (view.service_named(_full_name(service, one)) for one in service.settings.depends_on)
    return (row for row in rows if row is not None)


def reachable(service: Service, neighbours: Callable[[Service], Iterable[Service]]) -> list[Service]:
    """Return the services to which `neighbours` leads from `service`, directly or not. A cycle of old and queued versions
    gives none, so that its members can't wait for each other.
    """
    found, seen = [service], set[ServiceId]()
    for one in found:  # the list grows
        new = [row for row in neighbours(one) if row.id not in seen]
        seen.update(row.id for row in new)
        found += new
    return [] if service.id in seen else found[1:]


def has_started(view: View, service: Service) -> bool:
    """Return True if the service has a task that should be running or, for a job, any task of its current iteration."""
    if service.current_skip is not None:
        return True
    if service.iteration:
        return any(task.iteration == service.iteration for task in view.each_task_of_service(service.id))
    return any(is_live(task) for task in view.each_task_of_service(service.id))


def _full_name(service: Service, dependency: Dependency) -> str:
    return f"{service.stack}_{dependency.service}"


def _unmet_condition(view: View, service: Service, dependency: Dependency) -> str:
    name = _full_name(service, dependency)
    other = view.service_named(name)
    if other is None:
        return f"waits for {name}, which does not exist" if dependency.required else ""
    wanted = desired_task_count(view, other)
    match dependency.condition:
        case DependencyCondition.COMPLETED if other.next is not None:
            return f"waits until the next version of {name} has completed"
        case DependencyCondition.COMPLETED:
            done, word = _completed(view, other), "has completed"
        case DependencyCondition.STARTED:
            wanted = min(wanted, 1)
            done, word = view.ledger.running.count(other.id) or int(_has_run(view, other)), "runs"
        case DependencyCondition.HEALTHY if (running := view.ledger.running.count(other.id)) < wanted:
            done, word = running, "runs"
        case DependencyCondition.HEALTHY:
            done, word = sum(at <= view.now for at in _healthy_at(view, other)), "is healthy"
        case other_condition:
            assert_never(other_condition)
    return "" if done >= wanted else f"waits until {name} {word} ({done} of {wanted})"


def desired_task_count(view: View, service: Service) -> int:
    """Return the service's desired number of running tasks or, for a job, of completions."""
    match service.settings.mode:
        case ServiceMode.REPLICATED:
            return service.settings.replicas
        case ServiceMode.REPLICATED_JOB | ServiceMode.GLOBAL_JOB:
            return wanted_completions(view, service)
        case ServiceMode.GLOBAL:
            spec = spec_of(view, service.spec)
            return sum(accepts_tasks(view, service, spec, (0, node.id)) for node in view.nodes.values())


def _has_run(view: View, service: Service) -> bool:
    """Return True if a service without a running task satisfies `service_started`: it has finished its work, or has Compose's
    life cycle and its program was started. So does an inner tier that is loading, which may listen only once its dependents
    run. While many tasks have yet to start, each of their reports causes this check, so it reads only the first slot.
    """
    is_starting = view.ledger.underway.count(service.id) > _FEW_TASKS
    for task in view.tasks_in_slots(service.id, {(1, NodeId(""))}) if is_starting else view.each_task_of_service(service.id):
        status, row = view.status_of(task.id), view.specs.get(task.spec)
        was_started = (status.state is TaskState.STARTING and status.pid) or status.state is TaskState.FAILED
        if task.spec == service.spec and (status.state is TaskState.COMPLETE or (was_started and row and row.spec.lifecycle)):
            return True
        if is_live(task) and is_loading(view, task) and is_inner_tier(view, service):
            return True
    return False


def _completed(view: View, service: Service) -> int:
    if service.iteration:
        return runs_of(view, service, set()).number_completed
    slots = slots_of(view, service).values()
    return sum(view.status_of(slot.latest.id).state is TaskState.COMPLETE for slot in slots)


def _healthy_at(view: View, service: Service) -> Iterator[Instant]:
    """Yield the time from which each running task of the service counts as healthy for `depends_on`."""
    for task in view.each_task_of_service(service.id):
        if running_of(task, view.status_of(task.id)) is not None and (at := healthy_at(view, service, task)) is not None:
            yield at


def _next_healthy_at(view: View, service: Service, dependency: Dependency) -> Instant:
    """Return the next time at which a running task of a `service_healthy` dependency will have run long enough to count as
    healthy. Return 0 if waiting alone cannot satisfy the dependency.
    """
    other = view.service_named(_full_name(service, dependency))
    if other is None or dependency.condition is not DependencyCondition.HEALTHY:
        return Instant(0)
    if view.ledger.running.count(other.id) < desired_task_count(view, other):
        return Instant(0)
    return min((at for at in _healthy_at(view, other) if at > view.now), default=Instant(0))
