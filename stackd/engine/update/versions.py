"""The versions of a service: which one a task runs, whether it has worked, and which one a rollback restores (design/062).

Whether a version has worked is read from its tasks and stored when the service changes, because task records don't last.
"""

from __future__ import annotations

from msgspec.structs import replace

from stackd.base.ids import SpecDigest
from stackd.engine.slots.crash_loops import has_only_crashed
from stackd.engine.slots.readiness import has_converged, is_running_and_healthy, is_stable, was_stable
from stackd.engine.slots.releases.ready_answers import is_in_doubt
from stackd.engine.slots.releases.start_ports import remember_start_ports
from stackd.engine.slots.slots import DesiredSpec, group_by_slot, is_live, is_unplaceable
from stackd.engine.state.model import Service, Task
from stackd.engine.state.status import Rollout
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import PreviousSpec, RolloutState
from stackd.engine.state.values.canary import CanaryPhase, CanaryVerdict
from stackd.engine.state.view import View


def has_worked(view: View, service: Service) -> bool:
    """Return True if the service's current spec has worked: a task has completed or has run for the monitor period, and an
    unfinished update has left no replica behind or has passed its canary. A crash loop doesn't count. This reads all its tasks.
    """
    if service.has_worked or service.spec not in view.specs:
        return service.has_worked
    if has_only_crashed(view, service) or is_in_doubt(view, service):
        return False
    wanted = DesiredSpec(view, service)
    tasks = view.tasks_of_service(service.id)
    rollout = view.rollouts.get(service.id)
    if rollout is not None and rollout.state in (RolloutState.UPDATING, RolloutState.PAUSED):
        if rollout.target == service.spec and _has_passed_canary(rollout):
            return True
        for slot in group_by_slot(tasks).values():
            for task in (task for task in slot.live if not is_unplaceable(view, task)):
                serves = is_stable(view, service, slot, task) if task.failures else is_running_and_healthy(view, task)
                if not (serves and wanted.is_up_to_date(task)):
                    return False
    own = [task for task in tasks if wanted.is_up_to_date(task) and not task.is_canary]
    if own and not service.iteration and has_converged(view, service):
        return True
    return any(_shows_success(view, service, task) for task in own)


def _has_passed_canary(rollout: Rollout) -> bool:
    canary = rollout.canary
    has_passed = canary is not None and canary.phase is CanaryPhase.FINISHED and canary.verdict is CanaryVerdict.PASSED
    return has_passed and not (rollout.failed or rollout.cause)


def _shows_success(view: View, service: Service, task: Task) -> bool:
    status = view.status_of(task.id)
    if service.iteration:
        return status.state is TaskState.COMPLETE
    return not status.has_failed and was_stable(view, service, task)


def present_version(view: View, service: Service) -> PreviousSpec:
    """Return the service's current version in the form in which it is kept after a change."""
    return PreviousSpec(
        spec=service.spec,
        settings=service.settings,
        spec_version=service.spec_version,
        allowed=service.allowed,
        docker_spelling=service.docker_spelling,
        is_unproven=not has_worked(view, service),
    )


def rollback_target(service: Service, present: PreviousSpec) -> PreviousSpec:
    """Return the version to roll back to once `present` is replaced. One that never worked doesn't displace one that did."""
    previous = service.previous
    return previous if present.is_unproven and previous is not None and not previous.is_unproven else present


def without_unproven_target(service: Service) -> Service:
    """Drop the target of a rollback if it has never worked. Its settings are kept for the tasks that may still run it."""
    if service.previous is None or not service.previous.is_unproven:
        return service
    return replace(service, previous=None, outgoing=(*service.outgoing, service.previous))


def with_history(view: View, before: Service, present: PreviousSpec, changed: Service) -> Service:
    """Return the `changed` service with what must be remembered of the time `before`, when its version was `present`: whether
    the new spec has worked already, and the versions of the tasks that are now outdated.
    """
    wanted = DesiredSpec(view, before) if before.spec in view.specs else None
    tasks = {task.spec: task for task in view.tasks_of_service(before.id) if is_live(task) and task.spec != changed.spec}
    versions = (
        replace(present, spec=spec) if wanted is not None and wanted.is_up_to_date(task) else earlier_version(before, task)
        for spec, task in sorted(tasks.items())
    )
    if not present.is_unproven and changed.spec != before.spec:
        changed = replace(changed, served_by_versions=remember_start_ports(view, before))
    return replace(
        changed,
        has_worked=any(one and one.spec == changed.spec and not one.is_unproven for one in (present, before.previous)),
        outgoing=tuple(one for one in versions if one is not None and one != changed.previous),
    )


def earlier_version(service: Service, task: Task) -> PreviousSpec | None:
    """Return the version of a task that doesn't have the service's current spec. Return None for other tasks, and if the
    version was replaced by a release of stackd that didn't keep it.
    """
    if task.spec == service.spec:
        return None
    return version_with_spec(service, task.spec)


def version_of(service: Service, task: Task) -> Service:
    """Return the service with the spec and the settings of one of its tasks."""
    return replace(service, spec=task.spec, settings=(earlier_version(service, task) or service).settings)


def version_with_spec(service: Service, spec: SpecDigest) -> PreviousSpec | None:
    """Return the earlier version that has a spec, if the service still keeps it."""
    kept = filter(None, (*service.outgoing, service.previous))
    return next((version for version in kept if version.spec == spec), None)
