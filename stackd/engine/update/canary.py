"""The canary phase of a rolling update: a few new tasks run beside the old tasks until there is a verdict (design/releases).

1. The command that changes the service calls `begin_canary`.
2. In each step, `check_canary` fails the canary if a task has crashed, and `fill_canary` creates the missing tasks.
3. The leader compares the HTTP errors of both versions, which the engine doesn't see. The verdict arrives as a command, and
   leads to `finish_canary` or `fail_canary`. The engine never passes a canary by its own clock, so a lost verdict delays an
   update but can't let it through.

A canary task shares the slot of an old task. Extra slots would collide with scaling, and this way a canary that has passed is
an ordinary start-first replacement.

While the canary is unfinished, the other stages don't see canary tasks, and reconcile the service with its previous spec. So
only canary tasks have the new spec, even after a crash or a scale-up.
"""

from __future__ import annotations

from typing import Any

import msgspec

from stackd.base.time import after
from stackd.engine.slots.canary_state import canary_tasks, running_canaries, unfinished_canary
from stackd.engine.slots.ordering.restart_order import is_restart_due
from stackd.engine.slots.replacement_order import OrderReason, Outgoing, replacement_order
from stackd.engine.slots.slot_set import SlotSet
from stackd.engine.slots.slots import DesiredSpec, Slot, accepts_tasks, is_live, is_running, spec_of, task_eviction_reason
from stackd.engine.state.dirty import GLOBAL_MODES, slot_key
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Service, Task
from stackd.engine.state.status import Rollout
from stackd.engine.state.task_state import SELF_TERMINATED, TaskState, is_terminal
from stackd.engine.state.values import RolloutState
from stackd.engine.state.values.canary import Canary, CanaryPhase, CanaryVerdict
from stackd.engine.state.view import View
from stackd.engine.update.rollout import (
    act_on_failure,
    describe_failure,
    put_rollout,
    start_rollout,
)
from stackd.spec.stack import FailureAction


def begin_canary(draft: Draft, service: Service) -> None:
    """Start the canary phase of an update, if the changed service has canary settings and the change replaces running tasks.

    This is part of the command that changes the service. Otherwise a second change in the same batch of commands could take
    the untested spec for the spec that works.
    """
    if service.settings.canary is None:
        return
    if service.previous is None or service.previous.spec == service.spec:
        return
    outdated = _outdated_tasks(draft, service)
    if not outdated:
        return
    if not any(is_running(draft, task) for task in outdated):
        draft.event("canary.skipped", service.name, "no old task is running to compare with", stack=service.stack)
        return
    old_specs = {service.previous.spec, *(task.spec for task in outdated)}
    if any(spec_of(draft, digest).fence for digest in old_specs):
        reason = "the old tasks set `fence`, so no new task may run beside them"
        draft.event("canary.skipped", service.name, reason, stack=service.stack)
        return
    order = replacement_order(draft, service, spec_of(draft, service.spec), outgoing=Outgoing(outdated))
    if order.reason is OrderReason.OUTSIDE_DATA:
        reason = "the new tasks need the files in the old ones' containers, so none may run beside them"
        draft.event("canary.skipped", service.name, reason, stack=service.stack)
        return
    total = len({slot_key(task) for task in outdated})
    start_rollout(draft, service, RolloutState.UPDATING, "canary is starting", total=total, canary=Canary())


def check_canary(draft: Draft, service: Service) -> bool:
    """Stop the canary tasks that are obsolete or must leave their node. If the canary has failed, apply the failure action and
    return True.
    """
    rollout = _rollout_with_canary_tasks(draft, service)
    for task in canary_tasks(draft, service):
        if rollout is None or task.rollout != rollout.generation:
            _slots(draft, service, task).stop(task, "the canary is no longer needed")
        elif reason := task_eviction_reason(draft, task):
            _slots(draft, service, task).remove(task, reason)
    if rollout is None:
        return False
    remaining = canary_tasks(draft, service)
    for task in remaining:
        if _fails_canary(draft, task):
            fail_canary(draft, service, rollout, f"its canary {describe_failure(draft, service, task)}", task)
            return True
    # The release isn't to blame for these tasks. `fill_canary` replaces them.
    interrupted = [task for task in remaining if is_terminal(draft.status_of(task.id).state)]
    for task in interrupted:
        _slots(draft, service, task).remove(task, "its node has stopped the task")
    return False


def _rollout_with_canary_tasks(view: View, service: Service) -> Rollout | None:
    """Return the service's rollout if canary tasks should be running for it."""
    canary = unfinished_canary(view, service)
    if canary is None or not canary.has_tasks:
        return None
    return view.rollouts.get(service.id)


def _fails_canary(view: View, task: Task) -> bool:
    """Return True if a task has ended by itself or turned unhealthy. For a canary, that counts however long it has run."""
    status = view.status_of(task.id)
    if status.state is TaskState.RUNNING:
        return bool(status.failed_check)
    return status.state in SELF_TERMINATED and not status.is_interrupted


def fill_canary(draft: Draft, service: Service, *, may_create: bool) -> None:
    """Create the missing canary tasks, and start the observation period once all of them are running. Call this after the
    orchestrator, which decides which slots exist. `may_create` is False while the service waits for its dependencies.
    """
    canary = unfinished_canary(draft, service)
    if canary is None or not canary.has_tasks:
        return
    rollout = draft.rollouts.get(service.id)
    settings = service.settings.canary
    if rollout is None or settings is None:
        return
    is_scaled_to_zero = service.settings.mode not in GLOBAL_MODES and not service.settings.replicas
    if is_scaled_to_zero:
        rollout = record_verdict(draft, service, rollout, CanaryVerdict.UNJUDGED, "no replicas")
        finish_canary(draft, service, rollout)
        return
    tasks = canary_tasks(draft, service)
    if may_create and len(tasks) < settings.tasks:
        slots = SlotSet(draft, service, None)
        for slot in _free_slots(slots)[: settings.tasks - len(tasks)]:
            if is_restart_due(draft, service):
                # A user's restart first waits for the service's dependencies. That wait doesn't count toward the deadline.
                rollout = put_rollout(draft, rollout, progress_at=draft.now)
            tasks.append(
                slots.create_task(slot.key, "started as a canary for the update", rollout=rollout.generation, is_canary=True)
            )
    all_run = bool(tasks) and all(is_running(draft, task) for task in tasks)
    if all_run and canary.phase is CanaryPhase.STARTING:
        put_canary(draft, rollout, phase=CanaryPhase.OBSERVING, until=after(draft.now, settings.time_ns))
    elif not all_run and canary.phase is not CanaryPhase.STARTING:
        # A canary task is being replaced, as after a drain, so the observation starts over.
        put_rollout(draft, rollout, canary=Canary(), progress_at=draft.now)


def _free_slots(slots: SlotSet) -> list[Slot]:
    """Return the slots that can get a canary task. Slots in which an old task is running come first."""
    free = [slot for slot in slots if _can_take_canary(slots, slot)]
    return sorted(free, key=lambda slot: not _runs_old_task(slots, slot))


def _can_take_canary(slots: SlotSet, slot: Slot) -> bool:
    if all(task.is_canary or task.desired is TaskState.REMOVE for task in slot.tasks):
        return False  # the slot has no replica any more, as after scaling down
    if any(task.is_canary for task in slot.live):
        return False
    return accepts_tasks(slots.draft, slots.service, slots.wanted.spec, slot.key)


def _runs_old_task(slots: SlotSet, slot: Slot) -> bool:
    return any(is_running(slots.draft, task) and not slots.wanted.is_up_to_date(task) for task in slot.live)


def record_verdict(draft: Draft, service: Service, rollout: Rollout, verdict: CanaryVerdict, result: str) -> Rollout:
    """Store the result of a canary (passed, failed or not judged), and emit its event."""
    draft.event(f"canary.{verdict}", service.name, result, stack=service.stack, revision=service.revision)
    return put_canary(draft, rollout, verdict=verdict, result=result)


def fail_canary(draft: Draft, service: Service, rollout: Rollout, cause: str, culprit: Task | None = None) -> None:
    """Stop a failed canary and apply the update's failure action. `culprit` is the task that has failed, if any."""
    action = service.settings.update.failure_action
    tasks = canary_tasks(draft, service)
    for task in tasks:
        _slots(draft, service, task).stop(task, "the canary has failed")
    rollout = record_verdict(draft, service, rollout, CanaryVerdict.FAILED, cause)
    if action is FailureAction.CONTINUE:
        finish_canary(draft, service, rollout)
        return
    rollout = put_canary(draft, rollout, phase=CanaryPhase.STOPPED)
    blamed = tasks
    if culprit is not None:
        blamed = [culprit]
    rollout = put_rollout(draft, rollout, failed=tuple(task.id for task in blamed), progress_at=draft.now)
    act_on_failure(draft, service, rollout, action, cause)


def finish_canary(draft: Draft, service: Service, rollout: Rollout) -> None:
    """Let the rolling update begin. Each canary task becomes the replacement of the old task in its slot."""
    outdated = {slot_key(task) for task in _outdated_tasks(draft, service)}
    for task in canary_tasks(draft, service):
        slots = _slots(draft, service, task)
        old = [other for slot in slots.in_scope() for other in slot.live if not other.is_canary]
        slots.change(task, "the canary has finished", is_canary=False, replaces=old[0].id if old else "")
    rollout = put_canary(draft, rollout, phase=CanaryPhase.FINISHED)
    put_rollout(draft, rollout, total=len(outdated), progress_at=draft.now)


def put_canary(draft: Draft, rollout: Rollout, **fields: Any) -> Rollout:
    """Store `rollout` with the given `fields` of its canary changed."""
    return put_rollout(draft, rollout, canary=msgspec.structs.replace(rollout.canary or Canary(), **fields))


def restart_observations(draft: Draft) -> None:
    """Restart the observation period of each canary, because a new leader has no request counts for the time before its
    election.
    """
    for service, rollout, canary in list(running_canaries(draft)):
        if canary.phase is CanaryPhase.OBSERVING and service.settings.canary is not None:
            put_canary(draft, rollout, until=after(draft.now, service.settings.canary.time_ns))


def _slots(draft: Draft, service: Service, task: Task) -> SlotSet:
    """Return a `SlotSet` for changing one task."""
    return SlotSet(draft, service, {slot_key(task)})


def _outdated_tasks(view: View, service: Service) -> list[Task]:
    """Return the live tasks that the update will replace."""
    wanted = DesiredSpec(view, service)
    regular = (task for task in view.tasks_of_service(service.id) if is_live(task) and not task.is_canary)
    return [task for task in regular if not wanted.is_up_to_date(task)]
