"""Tracks the versions of a service, each a task spec with its settings, and whether they have worked (design/releases).

Besides its current version, a service keeps:

- `previous`: the version that a rollback restores. After two broken releases in a row, this is still the version that worked.
- `outgoing`: other versions that still have tasks. Routes need their settings, to reach each task on its own port.

The commands that change a service call `present_version` and `with_history`. These functions read from the tasks whether the
version has worked. The answer is stored with the change, because task records are deleted later. Storing it as soon as the
version works would need an extra write of the service. That write would cost a Raft log entry, and would make a client's update
conflict if the client had read the service before the write.

The stored answer is `Service.has_worked` for the current version. For a version in `previous` or `outgoing`, it is the opposite
flag, `is_unproven`: True means that the version had not worked by the time it was replaced.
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
    """Return True if the service's current spec has worked. This reads all tasks of the service.

    Usually it is enough that one task has stayed up for `monitor` or, in a job, has completed.
    """
    if service.has_worked:
        return True
    if service.spec not in view.specs:
        return False
    if has_only_crashed(view, service):
        return False  # even if each task of the crash loop outlives `monitor`
    if is_in_doubt(view, service):
        return False  # the stack's `x-stackd.ready` request has yet to pass
    wanted = DesiredSpec(view, service)
    tasks = view.tasks_of_service(service.id)
    rollout = view.rollouts.get(service.id)
    if rollout is not None and rollout.state in (RolloutState.UPDATING, RolloutState.PAUSED):
        # An unfinished update needs more evidence than one task.
        if rollout.target == service.spec and _has_passed_canary(rollout):
            return True
        if not _serves_on_every_replica(view, service, wanted, tasks):
            return False
    up_to_date = [task for task in tasks if wanted.is_up_to_date(task) and not task.is_canary]
    if not up_to_date:
        return False
    if service.iteration:  # a job
        return any(view.status_of(task.id).state is TaskState.COMPLETE for task in up_to_date)
    if has_converged(view, service):
        return True
    return any(not view.status_of(task.id).has_failed and was_stable(view, service, task) for task in up_to_date)


def _has_passed_canary(rollout: Rollout) -> bool:
    """Return True if an update's canary has passed, and nothing has failed since."""
    if rollout.canary is None:
        return False
    if rollout.failed or rollout.cause:
        return False
    return rollout.canary.phase is CanaryPhase.FINISHED and rollout.canary.verdict is CanaryVerdict.PASSED


def _serves_on_every_replica(view: View, service: Service, wanted: DesiredSpec, tasks: list[Task]) -> bool:
    """Return True if every live task that has a node is up to date and ready. After a crash, a task must also be stable."""
    for slot in group_by_slot(tasks).values():
        for task in slot.live:
            if is_unplaceable(view, task):
                continue
            if not is_running_and_healthy(view, task):
                return False
            if task.failures and not is_stable(view, service, slot, task):
                return False
            if not wanted.is_up_to_date(task):
                return False
    return True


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
    """Return the version that a rollback will restore after the version `present` has been replaced."""
    previous = service.previous
    if previous is None or previous.is_unproven:
        return present
    if present.is_unproven:
        return previous  # a version that never worked doesn't displace a version that did
    return present


def without_unproven_target(service: Service) -> Service:
    """Clear `service.previous` if that version has never worked. It moves to `outgoing`, because tasks may still run it."""
    if service.previous is None or not service.previous.is_unproven:
        return service
    return replace(service, previous=None, outgoing=(*service.outgoing, service.previous))


def with_history(view: View, before: Service, present: PreviousSpec, changed: Service) -> Service:
    """Return the `changed` service with the facts that it must keep about its earlier versions.

    `before` is the service before the change, and `present` is the `present_version` of `before`. The caller has already set
    `changed.previous`. This function sets three more fields:

    - `served_by_versions`: the ports on which the working versions listened.
    - `has_worked`: whether the spec of `changed` is already known to work.
    - `outgoing`: the versions that still have live tasks, apart from the new current version and `changed.previous`.
    """
    if not present.is_unproven and changed.spec != before.spec:
        # A rollback waits for the ports that this version served. By then, a crash loop may have pushed the version's tasks
        # out of the task history.
        changed = replace(changed, served_by_versions=remember_start_ports(view, before))
    # The spec needn't be new: a change of settings keeps the present spec, and a rollback returns to the previous spec.
    known_versions = filter(None, (present, before.previous))
    working_specs = {version.spec for version in known_versions if not version.is_unproven}
    in_use = _versions_in_use(view, before, present, except_spec=changed.spec)
    outgoing = tuple(version for version in in_use if version != changed.previous)
    return replace(changed, has_worked=changed.spec in working_specs, outgoing=outgoing)


def _versions_in_use(view: View, service: Service, present: PreviousSpec, *, except_spec: SpecDigest) -> list[PreviousSpec]:
    """Return the versions that the service's live tasks run, one for each spec other than `except_spec`.

    `service` is the record before a change, and `present` is its version. `except_spec` is the spec after the change.
    """
    wanted = DesiredSpec(view, service) if service.spec in view.specs else None
    task_by_spec = {task.spec: task for task in view.tasks_of_service(service.id) if is_live(task) and task.spec != except_spec}
    versions = []
    for spec, task in sorted(task_by_spec.items()):
        if wanted is not None and wanted.is_up_to_date(task):
            # An up-to-date task can have another spec than its service, as when only the placement has changed.
            versions.append(replace(present, spec=spec))
        elif earlier := earlier_version(service, task):
            versions.append(earlier)
    return versions


def earlier_version(service: Service, task: Task) -> PreviousSpec | None:
    """Return the version of a task that has an older spec than its service.

    Return None if the task has the current spec, or if an older stackd has changed the service without keeping that version.
    """
    if task.spec == service.spec:
        return None
    return version_with_spec(service, task.spec)


def version_of(service: Service, task: Task) -> Service:
    """Return the service with the spec and the settings of one of its tasks."""
    version = earlier_version(service, task) or service
    return replace(service, spec=task.spec, settings=version.settings)


def version_with_spec(service: Service, spec: SpecDigest) -> PreviousSpec | None:
    """Return the earlier version that has a spec, if the service still keeps it."""
    kept = filter(None, (*service.outgoing, service.previous))
    return next((version for version in kept if version.spec == spec), None)
