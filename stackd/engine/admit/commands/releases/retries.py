"""Retries failed deployments in place, when a user deploys the same files again (design/063).

A failure before a program has started says nothing about the release, so any such command retries it. A release that has run
and failed needs `--retry`.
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
    """Return True if a service's latest change has failed because its nodes couldn't prepare its tasks, or in any way with
    `even_if_started`.
    """
    outcome = view.outcomes.get(service.id)
    rollout = current_rollout(view, service)
    if outcome is None or outcome.state is not OutcomeState.FAILED:
        return False
    if service.frozen or service.next is not None or service.current_stop is not None or service.is_triggered:
        return False
    if even_if_started:
        return True
    if rollout is not None and rollout.state in PAUSED:
        return rollout.failed_before_start
    return any(_is_unprepared(view, service, slot) for slot in slots_of(view, service).values())


def _is_unprepared(view: View, service: Service, slot: Slot) -> bool:
    """Return True if the last news of a slot is that its task was rejected, or lacks its image."""
    own = (task for task in reversed(slot.tasks) if (task.spec, task.iteration) == (service.spec, service.iteration))
    for status in (view.status_of(task.id) for task in own):
        if status.lacks_image or status.state >= TaskState.STARTING:
            return status.lacks_image or status.state is TaskState.REJECTED
    return False


def retry_services(draft: Draft, dirty: Dirty, given: RetryServices) -> Applied:
    named = filter(None, map(draft.service_named, given.names))
    services = [service for service in named if is_retryable(draft, service, even_if_started=given.even_if_started)]
    for service in services:
        _retry(draft, dirty, service, given)
    stacks = {service.stack for service in services}
    names = {service.name for service in services}
    for revision in open_revisions(draft, stacks):
        if revision.state is RevisionState.FAILED and revision.cause is not None and revision.cause.service in names:
            draft.put(
                replace(revision, state=RevisionState.ROLLING, cause=None, finished_at=Instant(0), message="", evidence=())
            )
    for release in open_releases(draft, sorted(stacks)):
        if release.state is RevisionState.FAILED:
            draft.put(replace(release, state=RevisionState.ROLLING, cause=None, finished_at=Instant(0)))
    return Applied(changed=bool(services), version=draft.next_version)


def _retry(draft: Draft, dirty: Dirty, service: Service, given: RetryServices) -> None:
    principal = given.principal
    reason = "retrying the failed deployment" if given.even_if_started else "retrying the tasks that never started"
    draft.event("service.retried", service.name, reason, stack=service.stack, principal=principal)
    draft.put(service := replace(service, updated_at=draft.now))  # earlier rejections no longer count
    if (outcome := draft.outcomes.get(service.id)) is not None:
        draft.put(replace(outcome, since=draft.now, deadline=Deadline()))
    dirty.mark([service.id])
    if (rollout := current_rollout(draft, service)) is not None and rollout.state in PAUSED:
        pause_service(draft, dirty, PauseService(name=service.name, principal=principal, resume=True))
    slots = SlotSet(draft, service, None)
    for slot in slots:  # forget the attempts of the slots that the restart policy has given up
        own = [task for task in slot.tasks if task.spec == service.spec]
        if any(map(is_live, own)):
            continue
        if _is_unprepared(draft, service, slot) or (given.even_if_started and _has_failed(draft, own)):
            for task in own if slot.live else slot.tasks:
                slots.remove(task, reason)


def _has_failed(view: View, tasks: Sequence[Task]) -> bool:
    """Return True if the last of a slot's tasks has ended without completing its work."""
    return bool(tasks) and view.status_of(tasks[-1].id).state is not TaskState.COMPLETE
