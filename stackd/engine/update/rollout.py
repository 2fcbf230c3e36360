"""Maintains the `Rollout` record of an update: starts it, counts failures, and pauses or rolls back (semantics 8.3, 8.5).

    UPDATING --> COMPLETED, PAUSED or ROLLBACK_STARTED
    PAUSED --> UPDATING (a user resumes), COMPLETED (the tasks recover) or ROLLBACK_STARTED
    ROLLBACK_STARTED --> ROLLBACK_COMPLETED or ROLLBACK_PAUSED
    ROLLBACK_PAUSED --> ROLLBACK_STARTED (a user resumes) or ROLLBACK_COMPLETED (the tasks recover)

In any state, a new version of the service supersedes the rollout.

`engine.reconcile` calls `count_failures` before failed tasks are restarted. Missed deadlines, failed canaries and failed
release checks also end in `act_on_failure`. No task is changed here: a rollback restores the service's previous spec, and
`updater` then replaces the tasks as in any update. Every change of state has a message, and emits an event.
"""

from __future__ import annotations

from itertools import product, starmap
from typing import Any, assert_never

import msgspec

from stackd.base.ids import SpecDigest
from stackd.engine.slots.health import explain_task
from stackd.engine.slots.readiness import has_failed, is_running_and_healthy
from stackd.engine.slots.releases.failed_preparation import has_failed_before_start
from stackd.engine.slots.rollout_state import active_rollout, current_rollout, update_config_of
from stackd.engine.slots.slot_set import SlotSet, task_name
from stackd.engine.slots.slots import is_live, is_unplaceable, slots_of, spec_of
from stackd.engine.slots.volumes.data_guard import data_left_in_containers, later_writes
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
from stackd.engine.state.volumes.service_data import ServiceData
from stackd.engine.update.versions import present_version, with_history
from stackd.spec.stack import FailureAction, Port, PublishMode, ServiceSettings
from stackd.spec.stack.service import UnlessData
from stackd.spec.volumes.anonymous_volumes import gives_way_to_data


def put_rollout(draft: Draft, rollout: Rollout, **fields: Any) -> Rollout:
    """Store `rollout` with the given `fields` changed, and emit an event if its state changed."""
    changed = msgspec.structs.replace(rollout, **fields)
    draft.put(changed)
    if changed.state is not rollout.state:
        _emit_event(draft, changed)
    return changed


def _emit_event(draft: Draft, rollout: Rollout) -> None:
    service = draft.services.get(rollout.service_id)
    name = service.name if service else rollout.service_id
    stack = service.stack if service else ""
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
    if previous is not None and previous.target == service.spec:
        # The update was resumed, or has got other settings. `handovers` lists the replicas whose old task `standby` has
        # stopped to free a lock for the new task. If the update fails, those replicas must still get their old version back.
        rollout = msgspec.structs.replace(rollout, handovers=previous.handovers)
    draft.put(rollout)
    _emit_event(draft, rollout)
    return rollout


def open_rollout(draft: Draft, service: Service, outdated: int, switching: int) -> Rollout | None:
    """Return the unfinished rollout of the service's current version, starting one if necessary. Return None if none is needed.

    `outdated` counts the replicas that are yet to be replaced. `switching` counts the replicas whose old task is gone, but
    whose new task hasn't taken over.
    """
    rollout = draft.rollouts.get(service.id)
    total = outdated + switching
    if rollout is not None and rollout.spec_version == service.spec_version:
        if rollout.state in PAUSED:
            return rollout
        if rollout.state in ACTIVE:
            # A rollback or a resume starts its rollout with `total=0`, before the replicas are counted. Fill in the count now.
            return put_rollout(draft, rollout, total=rollout.total or total)
    if outdated or _has_pending_handover(service, rollout):
        return start_rollout(draft, service, RolloutState.UPDATING, "update in progress", total=total)
    if rollout is not None and _is_superseded(service, rollout):
        message = "superseded by a change that replaces no tasks"
        put_rollout(draft, rollout, state=RolloutState.COMPLETED, completed_at=draft.now, message=message)
    return None


def _has_pending_handover(service: Service, rollout: Rollout | None) -> bool:
    """Return True if `standby` has stopped an old task, and the task of the current spec has yet to listen."""
    if rollout is None:
        return False
    return bool(rollout.handovers) and rollout.target == service.spec


def _is_superseded(service: Service, rollout: Rollout) -> bool:
    return rollout.spec_version != service.spec_version and not rollout.completed_at


def count_failures(slots: SlotSet) -> None:
    """Count each replica's first failure in the active rollout, and take the failure action if there are too many."""
    draft = slots.draft
    service = slots.service
    rollout = active_rollout(draft, service)
    if rollout is None:
        return
    failed_by_slot = {}
    for slot in slots.in_scope():
        if slot.key in rollout.failed_slots:
            continue
        for task in slot.live:
            if slots.wanted.is_up_to_date(task) and has_failed(draft, service, rollout, task):
                failed_by_slot[slot_key(task)] = task
    failed = list(failed_by_slot.values())
    if failed:
        rollout = put_rollout(
            draft,
            rollout,
            failed=(*rollout.failed, *(task.id for task in failed)),
            failed_slots=(*rollout.failed_slots, *failed_by_slot),
        )
    config = update_config_of(service, rollout)
    # Divide rather than multiply to avoid a rounding error: 0.58 * 50 is less than 29 in floating point.
    failure_ratio = len(rollout.failed) / max(1, rollout.total)
    if failed and failure_ratio > config.max_failure_ratio:
        act_on_failure(draft, service, rollout, config.failure_action, describe_failure(draft, service, failed[0]))


def describe_blocking_task(view: View, service: Service) -> str:
    """Describe the task that blocks a rollout: one that cannot be scheduled, or else the first that is not ready."""
    slots = slots_of(view, service).values()
    tasks = [task for slot in slots for task in slot.tasks if is_live(task) and task.spec == service.spec]
    for task in tasks:
        is_awaited = task.replaces or task.gate or task.is_canary  # a replacement, a delayed start or a canary
        if is_awaited and is_unplaceable(view, task):
            return f"a node for {task_name(service, task)}: {view.status_of(task.id).error}"
    # A prepared task isn't ready either, but usually just waits for its turn.
    prepared_last = sorted(tasks, key=lambda task: task.desired is TaskState.READY and task.gate is None)
    for task in prepared_last:
        if not is_running_and_healthy(view, task):
            return f"{task_name(service, task)}: {explain_task(view, task)}"
    return "cause unknown"


def describe_failure(view: View, service: Service, task: Task) -> str:
    """Describe why a task counts as failed, beginning with the task's name."""
    status = view.status_of(task.id)
    if status.state is TaskState.RUNNING:
        return f"{task_name(service, task)} is unhealthy: its health check fails"
    return f"{task_name(service, task)} {status.state.word}: {status.error or status.message or 'no reason given'}"


def after_failed_update(rollback: Rollout | None, cause: str) -> str:
    """Describe both failures if a rollback fails too: first the failure of the update, and then `cause`."""
    if rollback is None or not rollback.cause:
        return cause
    return f"{rollback.cause}; the previous version fails too: {cause}"


def failure_action_yields(view: View, service: Service) -> bool:
    """Return True if a failed update pauses for the sake of data, whatever its failure action is.

    A service without data rolls back by default. But its image may have a volume, and the version that it
    would return to may have one.
    """
    spec = spec_of(view, service.spec)
    data = ServiceData.of(view, service, spec).exclusive
    rolls_back = service.settings.update.failure_action is FailureAction.ROLLBACK
    is_default = rolls_back and gives_way_to_data(service.settings, spec, UnlessData.FAILURE_ACTION)
    yields_to_data = is_default or UnlessData.FAILURE_ACTION in service.settings.unless_data
    if yields_to_data and data.anonymous:
        return True
    if service.previous is None or service.settings.update.failure_action is not FailureAction.ROLLBACK:
        return False
    previous = spec_of(view, service.previous.spec)
    if yields_to_data and data_left_in_containers(view, service, previous):
        return True
    # A rollback on data that the failed version mounts too is no default, so the file has asked for it.
    dropped = ServiceData.of(view, service, previous).exclusive.apart_from(data)
    return bool(dropped) and dropped.overlaps(write.data for write in later_writes(view, service, previous))


def act_on_failure(draft: Draft, service: Service, rollout: Rollout, action: FailureAction, cause: str) -> None:
    """Pause or roll back a rollout that has failed, as `action` says."""
    action = FailureAction.PAUSE if failure_action_yields(draft, service) else action
    if action is FailureAction.CONTINUE:
        return
    # `may_recover` lets `recovery` complete a paused rollout if all its new tasks become healthy after all.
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
        case FailureAction.ROLLBACK if heir := _heir_of_port(draft, service):
            # A rollback would wait for the port until its deadline, and so would the revert that frees the port.
            message = f"update paused, a port of the previous spec now belongs to {heir.name}: {cause}"
            put_rollout(draft, rollout, state=RolloutState.PAUSED, message=message, cause=cause)
        case FailureAction.ROLLBACK:
            roll_back(draft, service, "rollback started", cause)
        case other:
            assert_never(other)


def _heir_of_port(view: View, service: Service) -> Service | None:
    """Return another service that publishes a port which the service's previous version would need back."""
    previous = spec_of(view, service.previous.spec).ports if service.previous is not None else ()
    kept = spec_of(view, service.spec).ports
    dropped = [port for port in previous if port.published and port not in kept]
    if not dropped:
        return None
    others = (other for other in view.services.values() if other.id != service.id and not other.removing)
    for other in others:
        taken = spec_of(view, other.submitted.spec).ports
        if any(starmap(_are_in_conflict, product(dropped, taken))):
            return other
    return None


def _are_in_conflict(port: Port, other: Port) -> bool:
    """Return True if two services can't publish these ports. Two in host mode can, on different nodes."""
    is_same = (port.protocol, port.published) == (other.protocol, other.published)
    return is_same and PublishMode.INGRESS in (port.mode, other.mode)


def roll_back(draft: Draft, service: Service, message: str, cause: str = "", *, keep_present: bool = False) -> None:
    """Restore a service's previous spec and settings. Raises LookupError if there is no previous spec.

    A manual rollback sets `keep_present`: the current version becomes the previous version, so that the rollback can be undone.
    The exception is a version that has never worked and whose update has failed.

    For an automatic rollback, `cause` describes the failure.
    """
    previous = service.previous
    if previous is None:
        raise LookupError(f"{service.name} has no previous spec")
    present = present_version(draft, service)
    rollout = current_rollout(draft, service)
    has_update_failed = rollout is not None and bool(rollout.cause or rollout.failed)
    is_rejected = present.is_unproven and has_update_failed
    can_be_undone = keep_present and not is_rejected
    restored = msgspec.structs.replace(
        # The service remembers the locally built images that it leaves, so that a later command doesn't pick them up again.
        before_rollback(draft, service, previous.spec),
        iteration=next_iteration(service, previous.spec, previous.settings),
        spec=previous.spec,
        settings=previous.settings,
        spec_version=previous.spec_version,
        allowed=previous.allowed,  # the host paths and privileges that the submitter of that spec was permitted
        docker_spelling=previous.docker_spelling,  # the form in which a Docker client wrote that spec
        previous=present if can_be_undone else None,
        version=draft.next_version,
        updated_at=draft.now,
        frozen="",  # an internal error may have stopped the service's reconciliation, which a change resumes
    )
    restored = with_history(draft, service, present, restored)
    draft.put(restored, message)
    if not keep_present:
        # The rollback is automatic. Hold the stack, so that the next sync doesn't deploy the failed release again.
        hold_after_failure_action(draft, restored, draft.now)
    if not restored.iteration:  # a job has no rolling update
        start_rollout(draft, restored, RolloutState.ROLLBACK_STARTED, message, total=0, cause=cause)


def next_iteration(service: Service, spec: SpecDigest, settings: ServiceSettings) -> int:
    """Return a job's iteration number after a change to `spec`, or 0 if the service isn't a job (semantics 7)."""
    if not service.iteration:
        return 0
    runs_when_changed = settings.run is None  # and not on a schedule or by hand
    if runs_when_changed and spec != service.spec:
        return service.iteration + 1
    return service.iteration
