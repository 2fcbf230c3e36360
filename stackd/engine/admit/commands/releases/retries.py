"""Retries a failed deployment in place, when a user repeats `apply` or `sync` with the same files (design/releases).

A failure before the program has started, such as a missing image, says nothing about the release, so every repeated command
retries it. A release that has run and failed needs `--retry`, which sets `even_if_started`. `manager.deploy.retries`
submits the command.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from stackd.base.time import Instant
from stackd.engine.admit.commands.services.rollout_pause import pause_service
from stackd.engine.admit.inputs import Applied, PauseService, RetryServices
from stackd.engine.outcome.revision_results import open_releases, open_revisions
from stackd.engine.slots.rollout_state import current_rollout
from stackd.engine.slots.slot_set import SlotSet
from stackd.engine.slots.slots import Slot, is_live, slots_of
from stackd.engine.state.dirty import Dirty
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Service, Task
from stackd.engine.state.model.outcomes import Deadline, OutcomeState
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import PAUSED, RevisionState
from stackd.engine.state.view import View


def is_retryable(view: View, service: Service, *, even_if_started: bool = False) -> bool:
    """Return True if a service's latest change has failed, and can be tried again.

    Without `even_if_started`, the change must have failed because nodes couldn't prepare its tasks.
    """
    outcome = view.outcomes.get(service.id)
    rollout = current_rollout(view, service)
    if outcome is None or outcome.state is not OutcomeState.FAILED:
        return False
    # `frozen` is set after an internal error in reconciling the service, and `current_stop` if a job's run was stopped.
    if service.frozen or service.current_stop is not None:
        return False
    if service.next is not None:  # the latest change is still queued
        return False
    if service.is_triggered:  # a schedule or a user starts this job, and no deployment does
        return False
    if even_if_started:
        return True
    if rollout is not None and rollout.state in PAUSED:
        return rollout.failed_before_start
    return any(_is_unprepared(view, service, slot) for slot in slots_of(view, service).values())


def _is_unprepared(view: View, service: Service, slot: Slot) -> bool:
    """Return True if a slot's latest attempt to start the current version was rejected by its node, or lacks its image."""
    for task in reversed(slot.tasks):
        if (task.spec, task.iteration) != (service.spec, service.iteration):
            continue
        status = view.status_of(task.id)
        if status.lacks_image:
            return True
        if status.state >= TaskState.STARTING:  # a task in an earlier state has no result yet
            return status.state is TaskState.REJECTED
    return False


def retry_services(draft: Draft, dirty: Dirty, given: RetryServices) -> Applied:
    """Retry the named services, and skip any service that isn't retryable."""
    named = filter(None, map(draft.service_named, given.names))
    services = [service for service in named if is_retryable(draft, service, even_if_started=given.even_if_started)]
    for service in services:
        _retry(draft, dirty, service, given)
    _reopen_results(draft, services)
    return Applied(changed=bool(services), version=draft.next_version)


def _reopen_results(draft: Draft, services: Sequence[Service]) -> None:
    """Set the failed revisions and releases of retried services back to `ROLLING`, so that they are judged again.

    A revision is one deployment, which may cover several stacks. It is reopened only if a retried service caused its failure.
    A release is an entry in one stack's history. It is reopened whichever of the stack's services caused its failure.
    """
    stacks = {service.stack for service in services}
    names = {service.name for service in services}
    for revision in open_revisions(draft, stacks):
        if revision.state is not RevisionState.FAILED:
            continue
        if revision.cause is not None and revision.cause.service in names:
            draft.put(
                replace(revision, state=RevisionState.ROLLING, cause=None, finished_at=Instant(0), message="", evidence=())
            )
    for release in open_releases(draft, sorted(stacks)):
        if release.state is RevisionState.FAILED:
            draft.put(replace(release, state=RevisionState.ROLLING, cause=None, finished_at=Instant(0)))


def _retry(draft: Draft, dirty: Dirty, service: Service, given: RetryServices) -> None:
    """Restart a service's progress deadline, resume its paused update, and remove its failed tasks."""
    reason = "retrying the failed deployment" if given.even_if_started else "retrying the tasks that never started"
    draft.event("service.retried", service.name, reason, stack=service.stack, principal=given.principal)
    service = replace(service, updated_at=draft.now)  # earlier rejections no longer count
    draft.put(service)
    if (outcome := draft.outcomes.get(service.id)) is not None:
        draft.put(replace(outcome, since=draft.now, deadline=Deadline()))
    dirty.mark([service.id])
    rollout = current_rollout(draft, service)
    if rollout is not None and rollout.state in PAUSED:
        pause_service(draft, dirty, PauseService(name=service.name, principal=given.principal, resume=True))
    slots = SlotSet(draft, service, None)
    for slot in slots:
        for task in _attempts_to_forget(draft, service, slot, even_if_started=given.even_if_started):
            slots.remove(task, reason)


def _attempts_to_forget(view: View, service: Service, slot: Slot, *, even_if_started: bool) -> Sequence[Task]:
    """Return the tasks to remove from a slot that the restart policy has given up, so that the slot starts afresh."""
    attempts = [task for task in slot.tasks if task.spec == service.spec]
    if any(map(is_live, attempts)):
        return ()
    needs_retry = _is_unprepared(view, service, slot)
    if even_if_started and not needs_retry:
        needs_retry = _has_failed(view, attempts)
    if not needs_retry:
        return ()
    if slot.live:  # a task of another version still runs, and must stay
        return attempts
    return slot.tasks  # no task is live, so empty the slot, including the ended tasks of other versions


def _has_failed(view: View, tasks: Sequence[Task]) -> bool:
    """Return True if the last of a slot's tasks has ended without completing its work."""
    return bool(tasks) and view.status_of(tasks[-1].id).state is not TaskState.COMPLETE
