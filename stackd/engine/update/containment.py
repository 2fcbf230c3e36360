"""Chooses the version of a task that a restart, a drain or scaling creates during an update (semantics 8.4).

Such tasks are outside the updater's limits. If they always got the newest version, a broken release would spread with each
restart, even while its update is paused. So a replica keeps its old version while the release is in doubt.

`engine.orchestrate` asks before it creates a task. The answer is a `SlotSet` whose desired spec is the chosen version, so the
rules for restarts and moves need no second implementation. Returning `slots` itself means "the newest version".
"""

from __future__ import annotations

from stackd.engine.slots.nodes.task_moves import drains_start_first
from stackd.engine.slots.readiness import has_proof, was_stable
from stackd.engine.slots.releases.old_version import may_resume
from stackd.engine.slots.restart_policy import may_restart
from stackd.engine.slots.rollout_state import current_rollout, update_config_of
from stackd.engine.slots.slot_set import SlotSet
from stackd.engine.slots.slots import Slot, is_live, is_lost, node_matches
from stackd.engine.slots.volumes.data_guard import may_replica_return
from stackd.engine.state.dirty import SlotKey, slot_key
from stackd.engine.state.model import Service, Task
from stackd.engine.state.status import Rollout
from stackd.engine.state.task_state import SELF_TERMINATED, TaskState
from stackd.engine.state.values import PAUSED, RolloutState
from stackd.engine.state.view import View
from stackd.engine.update.versions import earlier_version, has_worked
from stackd.spec.stack import FailureAction


def for_successor(slots: SlotSet, task: Task, *, is_moving: bool) -> SlotSet:
    """Return the slots at the version for the replacement of `task`: the task's own version, or the newest.

    `is_moving` means that stackd stops the task, as for a drain, and not that the task has ended by itself.
    """
    rollout = current_rollout(slots.draft, slots.service)
    if rollout is None:
        return slots
    version = earlier_version(slots.service, task)
    if version is None or slots.wanted.is_up_to_date(task):
        return slots
    old_slots = slots.at_version(version, task.revision)
    if _excludes_node(old_slots, slot_key(task)):
        return slots
    if rollout.state in PAUSED:  # a paused update or a paused rollback
        return old_slots
    if rollout.state is not RolloutState.UPDATING:
        return slots  # a rollback is under way, and the task has the version that it replaces
    if version.is_unproven:
        return slots  # the old version has never worked, so it is no safer
    if _lacks_new_image(slots):
        return old_slots  # the replica would be down for as long as the pull fails

    is_in_doubt = _may_first_batch_fail(slots, rollout)
    if (is_in_doubt or not has_proof(rollout)) and may_resume(slots.draft, slots.service, task):
        return old_slots  # after a reboot, no other task serves while the new version is tried
    if is_moving:
        # A start-first move keeps the task's version (`task_moves.may_move`). With the newest version, the drain would stop the
        # task before its replacement runs.
        keeps_version = is_in_doubt or drains_start_first(old_slots)
    else:
        # The replica is down anyway, so it may try the new version, unless other replicas are already trying it.
        keeps_version = is_in_doubt and _is_on_trial_elsewhere(slots, task)
    return old_slots if keeps_version else slots


def _may_first_batch_fail(slots: SlotSet, rollout: Rollout) -> bool:
    """Return True if no replica has succeeded and outlasted its `delay` yet, and a failure would stop the update."""
    if update_config_of(slots.service, rollout).failure_action is FailureAction.CONTINUE:
        return False
    succeeded = rollout.done - len(rollout.failed)
    in_delay = len(rollout.not_before)  # one entry for each recently updated replica: the end of its `delay`
    return succeeded <= in_delay


def _lacks_new_image(slots: SlotSet) -> bool:
    """Return True if a node is failing to pull the update's image.

    Tasks that are marked for removal count too. `orchestrate.lifecycle` removes the pulling task when its replica keeps the
    old version, but the image is still missing then.
    """
    view = slots.draft
    pulling = (task for task in view.tasks_without_image() if task.service_id == slots.service.id)
    return any(task.spec == slots.service.spec and not is_lost(view, task) for task in pulling)


def _is_on_trial_elsewhere(slots: SlotSet, task: Task) -> bool:
    """Return True if the update is starting its new version in other slots than that of `task`, and only there."""
    started = {
        slot_key(other)
        for other in slots.draft.transitioning_tasks(slots.service.id)
        if other.spec == slots.service.spec and other.desired is TaskState.RUNNING
    }
    return bool(started) and slot_key(task) not in started


def for_empty_slot(slots: SlotSet, slot: Slot) -> SlotSet:
    """Return the slots at the version for a slot that has no live task.

    During an update from v1 to v2, that is v2, with two exceptions: stackd has stopped a working v1 task in the slot
    (`_for_stopped_task`), or the update is paused (`_for_paused_update`).
    """
    rollout = current_rollout(slots.draft, slots.service)
    if rollout is None:
        return slots
    chosen = _for_stopped_task(slots, slot)
    if chosen is None:
        chosen = _for_paused_update(slots, slot, rollout)
    if chosen is slots:
        return slots
    if not may_replica_return(slots.draft, slots.service, chosen.wanted.spec, slot.key):
        return slots  # a later version may have written to the data, so only a rollback may start an older version on it
    return chosen


def _for_stopped_task(slots: SlotSet, slot: Slot) -> SlotSet | None:
    """Return the slots at the version that follows a working task which stackd has stopped in `slot`, as for a drain.

    Return None if the slot's past tasks don't decide the version.
    """
    view = slots.draft
    service = slots.service
    stopped = [task for task in slot.tasks if task.desired is TaskState.SHUTDOWN and not task.is_canary]
    for task in reversed(stopped):
        if not _has_served(view, service, task):
            continue
        is_old = task.spec != service.spec
        if is_old and not may_restart(view, task):
            return slots  # the restart policy forbids another task of the old version
        has_ended_by_itself = view.status_of(task.id).state in SELF_TERMINATED
        if not has_ended_by_itself:
            return for_successor(slots, task, is_moving=True)
    return None


def _has_served(view: View, service: Service, task: Task) -> bool:
    """Return True if a stopped task shows that its version works for its replica."""
    if task.spec == service.spec:
        # Having run isn't enough. A replica that crashed as a bad release began has got that release out of turn, and would
        # keep failing with it after the pause.
        return was_stable(view, service, task)
    if earlier_version(service, task) is None:
        return False  # the service no longer keeps that version
    return bool(view.status_of(task.id).running_at)


def _for_paused_update(slots: SlotSet, slot: Slot, rollout: Rollout) -> SlotSet:
    """Return the slots at the last working version if the update is paused, as for a slot that scaling adds meanwhile."""
    if rollout.state is not RolloutState.PAUSED:
        return slots  # no reason is known for leaving out a paused rollback, which `for_successor` treats like an update
    if slots.fallback is None:  # cached, because the answer reads all tasks and is the same for every slot
        slots.fallback = _at_working_version(slots)
    if _excludes_node(slots.fallback, slot.key):
        return slots
    return slots.fallback


def _excludes_node(slots: SlotSet, key: SlotKey) -> bool:
    """Return True for a global service's slot on a node that the constraints of the desired spec exclude.

    A release may have widened the constraints. On such a node, an old task would be stopped and created again without end.
    """
    _, node_id = key
    return bool(node_id) and not node_matches(slots.draft, slots.wanted.spec, node_id)


def _at_working_version(slots: SlotSet) -> SlotSet:
    """Return the slots at the previous version if that version has worked and the newest hasn't."""
    view = slots.draft
    service = slots.service
    previous = service.previous
    if previous is None or previous.is_unproven:
        return slots
    if previous.spec == service.spec or has_worked(view, service):
        return slots
    # `PreviousSpec` doesn't record the revision that deployed it, but a remaining task of that version does.
    for task in view.tasks_of_service(service.id):
        if task.spec == previous.spec and is_live(task):
            return slots.at_version(previous, task.revision)
    return slots.at_version(previous, service.revision)
