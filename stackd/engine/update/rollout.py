"""The state of a rolling update: starting it, counting failures, pause and rollback (semantics 8.3, 8.5).

`updater` replaces the tasks, and this module maintains the Rollout record. Every state change has a message and emits an event.
"""

from __future__ import annotations

from typing import Any, assert_never

import msgspec

from stackd.base.ids import SpecDigest
from stackd.engine.slots.health import explain_task
from stackd.engine.slots.readiness import has_failed, is_running_and_healthy
from stackd.engine.slots.releases.failed_preparation import has_failed_before_start
from stackd.engine.slots.rollout_state import active_rollout, current_rollout, failure_action_yields, update_config_of
from stackd.engine.slots.slot_set import SlotSet, task_name
from stackd.engine.slots.slots import is_live, is_unplaceable, slots_of
from stackd.engine.state.dirty import slot_key
from stackd.engine.state.draft import Draft
from stackd.engine.state.images.local_builds import before_rollback
from stackd.engine.state.model import Service, Task
from stackd.engine.state.releases.holds import hold_after_failure_action
from stackd.engine.state.status import Rollout
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import ACTIVE, PAUSED, RolloutState
from stackd.engine.state.values.canary import Canary
from stackd.engine.state.view import View
from stackd.engine.update.versions import present_version, with_history
from stackd.spec.stack import FailureAction, ServiceSettings


def put_rollout(draft: Draft, rollout: Rollout, **fields: Any) -> Rollout:
    """Store `rollout` with the given `fields` changed, and emit an event if its state changed."""
    changed = msgspec.structs.replace(rollout, **fields)
    draft.put(changed)
    if changed.state is not rollout.state:
        _emit_event(draft, changed)
    return changed


def _emit_event(draft: Draft, rollout: Rollout) -> None:
    service = draft.services.get(rollout.service_id)
    name, stack = (service.name, service.stack) if service else (rollout.service_id, "")
    draft.event(f"rollout.{rollout.state}", name, rollout.message, stack=stack)


def start_rollout(
    draft: Draft,
    service: Service,
    state: RolloutState,
    message: str,
    *,
    total: int,
    cause: str = "",
    canary: Canary | None = None,
) -> Rollout:
    """Start a new rollout to the service's current spec."""
    previous = draft.rollouts.get(service.id)
    rollout = Rollout(
        service_id=service.id,
        generation=previous.generation + 1 if previous else 1,
        state=state,
        target=service.spec,
        started_at=draft.now,
        total=total,
        message=f"{message}: {cause}" if cause else message,
        spec_version=service.spec_version,
        cause=cause,
        progress_at=draft.now,
        canary=canary,
    )
    if previous is not None and previous.target == service.spec:  # it was resumed, or has got other settings
        rollout = msgspec.structs.replace(rollout, handovers=previous.handovers)
    draft.put(rollout)
    _emit_event(draft, rollout)
    return rollout


def open_rollout(draft: Draft, service: Service, todo: int, moving: int) -> Rollout | None:
    """Return the record of the rolling update to the service's current spec, starting an update if replicas need one, or None.

    `todo` is the number of replicas to update, and `moving` the number already being replaced. A paused update stays paused
    until the service changes again. An unfinished update to an older spec is marked as completed if no replica needs updating.
    """
    rollout = draft.rollouts.get(service.id)
    current = rollout is not None and rollout.spec_version == service.spec_version
    if rollout is not None and current and rollout.state in PAUSED:
        return rollout
    if rollout is not None and current and rollout.state in ACTIVE:
        return put_rollout(draft, rollout, total=rollout.total or todo + moving)
    awaits_standby = rollout is not None and bool(rollout.handovers) and rollout.target == service.spec
    if todo or awaits_standby:
        return start_rollout(draft, service, RolloutState.UPDATING, "update in progress", total=todo + moving)
    if rollout is not None and not current and rollout.completed_at == 0:
        message = "superseded by a change that replaces no tasks"
        put_rollout(draft, rollout, state=RolloutState.COMPLETED, completed_at=draft.now, message=message)
    return None


def count_failures(slots: SlotSet) -> None:
    """Count each replica's first failure in the active rollout, and take the failure action if there are too many."""
    draft, service = slots.draft, slots.service
    rollout = active_rollout(draft, service)
    if rollout is None:
        return
    config = update_config_of(service, rollout)
    uncounted = (task for slot in slots.in_scope() if slot.key not in rollout.failed_slots for task in slot.live)
    found = (task for task in uncounted if slots.wanted.is_up_to_date(task) and has_failed(draft, service, rollout, task))
    failed = list({slot_key(task): task for task in found}.values())
    if failed:
        rollout = put_rollout(
            draft,
            rollout,
            failed=(*rollout.failed, *(task.id for task in failed)),
            failed_slots=(*rollout.failed_slots, *map(slot_key, failed)),
        )
    # Divide rather than multiply to avoid a rounding error: 0.58 * 50 is less than 29 in floating point.
    if failed and len(rollout.failed) / max(1, rollout.total) > config.max_failure_ratio:
        act_on_failure(draft, service, rollout, config.failure_action, describe_failure(draft, service, failed[0]))


def describe_blocking_task(view: View, service: Service) -> str:
    """Describe the task that blocks a rollout: one that cannot be scheduled, or else the first that is not ready."""
    slots = slots_of(view, service).values()
    tasks = [task for slot in slots for task in slot.tasks if is_live(task) and task.spec == service.spec]
    for task in tasks:
        if (task.replaces or task.gate or task.is_canary) and is_unplaceable(view, task):
            return f"a node for {task_name(service, task)}: {view.status_of(task.id).error}"
    for task in sorted(tasks, key=lambda task: task.desired is TaskState.READY and task.gate is None):  # prepared ones last
        if not is_running_and_healthy(view, task):
            return f"{task_name(service, task)}: {explain_task(view, task)}"
    return "cause unknown"


def describe_failure(view: View, service: Service, task: Task) -> str:
    status = view.status_of(task.id)
    if status.state is TaskState.RUNNING:
        return f"{task_name(service, task)} is unhealthy: its health check fails"
    return f"{task_name(service, task)} {status.state.word}: {status.error or status.message or 'no reason given'}"


def after_failed_update(rollback: Rollout | None, cause: str) -> str:
    """Put the failure that has started a rollback before the `cause` for which the previous version fails."""
    if rollback is None or not rollback.cause:
        return cause
    return f"{rollback.cause}; the previous version fails too: {cause}"


def act_on_failure(draft: Draft, service: Service, rollout: Rollout, action: FailureAction, cause: str) -> None:
    """Pause or roll back a rollout that has failed, as `action` says."""
    action = FailureAction.PAUSE if failure_action_yields(draft, service) else action
    if action is FailureAction.CONTINUE:
        return
    rollout = put_rollout(
        draft, rollout, failed_before_start=has_failed_before_start(draft, service, rollout), may_recover=True
    )
    if rollout.state is RolloutState.ROLLBACK_STARTED:  # a rollback is never rolled back
        cause = after_failed_update(rollout, cause)
        put_rollout(draft, rollout, state=RolloutState.ROLLBACK_PAUSED, message=f"rollback paused: {cause}", cause=cause)
        return
    match action:
        case FailureAction.PAUSE:
            put_rollout(draft, rollout, state=RolloutState.PAUSED, message=f"update paused: {cause}", cause=cause)
        case FailureAction.ROLLBACK if service.previous is None:
            message = f"update paused, there is no previous spec to roll back to: {cause}"
            put_rollout(draft, rollout, state=RolloutState.PAUSED, message=message, cause=cause)
        case FailureAction.ROLLBACK:
            roll_back(draft, service, "rollback started", cause)
        case other:
            assert_never(other)


def roll_back(draft: Draft, service: Service, message: str, cause: str = "", *, keep_present: bool = False) -> None:
    """Restore a service's previous spec and settings. Raises LookupError if there is no previous spec.

    With `keep_present` (a manual rollback), the current spec becomes the previous one, so that the rollback can be undone,
    unless its update has failed. For an automatic rollback, `cause` describes the failure.
    """
    previous = service.previous
    if previous is None:
        raise LookupError(f"{service.name} has no previous spec")
    present, rollout = present_version(draft, service), current_rollout(draft, service)
    is_rejected = present.is_unproven and rollout is not None and bool(rollout.cause or rollout.failed)
    restored = msgspec.structs.replace(
        before_rollback(draft, service, previous.spec),
        iteration=next_iteration(service, previous.spec, previous.settings),
        spec=previous.spec,
        settings=previous.settings,
        spec_version=previous.spec_version,
        allowed=previous.allowed,
        docker_spelling=previous.docker_spelling,
        previous=present if keep_present and not is_rejected else None,
        version=draft.next_version,
        updated_at=draft.now,
        frozen="",
    )
    restored = with_history(draft, service, present, restored)
    draft.put(restored, message)
    if not keep_present:
        hold_after_failure_action(draft, restored, draft.now)
    if not restored.iteration:
        start_rollout(draft, restored, RolloutState.ROLLBACK_STARTED, message, total=0, cause=cause)


def next_iteration(service: Service, spec: SpecDigest, settings: ServiceSettings) -> int:
    """Return a job's iteration number after a change to `spec`, or 0 for other services. A new spec increments it (semantics
    7), unless the job runs on a schedule or by hand.
    """
    return service.iteration + (spec != service.spec and settings.run is None) if service.iteration else 0
