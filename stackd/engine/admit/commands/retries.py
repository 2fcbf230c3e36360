"""Retries deployments that failed before their programs started, when a user deploys the same files again (design/063).

Such a failure says nothing about the release, and its cause may be gone. A release that has run and failed stays as it is.
"""

from __future__ import annotations

from msgspec.structs import replace

from stackd.base.time import Instant
from stackd.engine.admit.commands.rollout_pause import pause_service
from stackd.engine.admit.inputs import Applied, PauseService, RetryServices
from stackd.engine.outcome.revision_results import open_releases, open_revisions
from stackd.engine.slots.rollout_state import current_rollout
from stackd.engine.slots.slot_set import SlotSet
from stackd.engine.slots.slots import Slot, is_live, slots_of
from stackd.engine.state.dirty import Dirty
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Service
from stackd.engine.state.outcomes import Deadline, OutcomeState
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import PAUSED, Principal, RevisionState
from stackd.engine.state.view import View


def is_retryable(view: View, service: Service) -> bool:
    """Return True if a service's latest change has failed because its nodes couldn't prepare its tasks."""
    outcome, rollout = view.outcomes.get(service.id), current_rollout(view, service)
    if outcome is None or outcome.state is not OutcomeState.FAILED:
        return False
    if service.frozen or service.next is not None or service.current_stop is not None or service.is_triggered:
        return False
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
    services = [one for one in map(draft.service_named, given.names) if one is not None and is_retryable(draft, one)]
    for service in services:
        _retry(draft, dirty, service, given.principal)
    stacks, names = {one.stack for one in services}, {one.name for one in services}
    for revision in open_revisions(draft, stacks):
        if revision.state is RevisionState.FAILED and revision.cause is not None and revision.cause.service in names:
            draft.put(
                replace(revision, state=RevisionState.ROLLING, cause=None, finished_at=Instant(0), message="", evidence=())
            )
    for release in open_releases(draft, sorted(stacks)):
        if release.state is RevisionState.FAILED:
            draft.put(replace(release, state=RevisionState.ROLLING, cause=None, finished_at=Instant(0)))
    return Applied(changed=bool(services), version=draft.next_version)


def _retry(draft: Draft, dirty: Dirty, service: Service, principal: Principal) -> None:
    reason = "retrying the tasks that never started"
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
        if not any(map(is_live, own)) and _is_unprepared(draft, service, slot):
            for task in own if slot.live else slot.tasks:
                slots.remove(task, reason)
