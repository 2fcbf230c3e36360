"""Chooses the version of a task that a restart, a drain or scaling creates during an update (semantics 8.4).

Such tasks are outside the updater's limits. If they always got the newest version, a broken release would spread with each
restart, even while its update is paused. So a replica keeps its old version while the release is in doubt.

`engine.orchestrate` asks before it creates a task. The answer is a `SlotSet` whose desired spec is the chosen version, so the
rules for restarts and moves need no second implementation. Returning `slots` itself means "the newest version".
"""

from __future__ import annotations

from stackd.base.time import Instant
from stackd.engine.slots.nodes.task_moves import drains_start_first
from stackd.engine.slots.readiness import was_stable
from stackd.engine.slots.restart_policy import may_restart
from stackd.engine.slots.rollout_state import current_rollout
from stackd.engine.slots.slot_set import SlotSet
from stackd.engine.slots.slots import Slot, is_live, is_lost, node_matches
from stackd.engine.slots.started_tasks import has_run
from stackd.engine.slots.volumes.data_at_stop import data_before_release
from stackd.engine.state.dirty import SlotKey, slot_key
from stackd.engine.state.model import Task
from stackd.engine.state.status import Rollout
from stackd.engine.state.task_state import SELF_TERMINATED, TaskState, is_terminal
from stackd.engine.state.values import PAUSED, PreviousSpec, RolloutState
from stackd.engine.state.volumes.task_data import pinning_data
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
    if not _may_fill(old_slots, slot_key(task)):
        return slots
    if rollout.state in PAUSED:  # a paused update or a paused rollback
        return old_slots
    if rollout.state is not RolloutState.UPDATING:
        return slots  # the task has the version that is being rolled back
    if version.is_unproven:
        return slots  # the old version has never worked, so it is no safer
    if _lacks_new_image(slots):
        return old_slots  # the replica would be down for as long as the pull fails

    is_in_doubt = _may_first_batch_fail(slots, rollout)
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
    if slots.service.settings.update.failure_action is FailureAction.CONTINUE:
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

    During an update from v1 to v2, the first rule that applies decides:

    1. v2, or a failed release between v1 and v2, has run on the replica's data: v2.
    2. stackd has stopped a working task in the slot, as for a drain: the version that `for_successor` chooses for a move.
    3. The update is paused, and v1 has worked while v2 hasn't: v1. An example is a slot that scaling adds during the pause.
    4. Otherwise: v2.

    Rules 2 and 3 give v2 instead of v1 in these cases:

    - The restart policy forbids replacing the slot's stopped v1 task.
    - The service is global, and v1's constraints exclude the slot's node.
    - In rule 3, the service has data, and nothing shows that v1 was the last version to use it (`_at_working_version`).
    """
    rollout = current_rollout(slots.draft, slots.service)
    if rollout is None:
        return slots
    if _may_have_migrated(slots, slot):
        return slots  # only a rollback may start an older version on this data
    chosen_slots = _last_working_version(slots, slot, rollout)
    if chosen_slots is not slots and _has_other_version_taken_data(chosen_slots, slot):
        return slots
    return chosen_slots


def _last_working_version(slots: SlotSet, slot: Slot, rollout: Rollout) -> SlotSet:
    """Apply rules 2 to 4 of `for_empty_slot`."""
    view = slots.draft
    service = slots.service
    stopped = [task for task in slot.tasks if task.desired is TaskState.SHUTDOWN and not task.is_canary]
    for task in reversed(stopped):
        status = view.status_of(task.id)
        # A task of the newest version counts as working only if it became stable. For an older version, having run is enough.
        if earlier_version(service, task) is None:
            has_served = task.spec == service.spec and was_stable(view, service, task)
        else:
            has_served = bool(status.running_at)
            if has_served and not may_restart(view, task):
                return slots  # the restart policy forbids another task of the old version
        if has_served and status.state not in SELF_TERMINATED:
            return for_successor(slots, task, is_moving=True)

    if rollout.state is not RolloutState.PAUSED:  # rule 3 covers only a paused update, and not a paused rollback
        return slots
    if slots.fallback is None:  # cached, because the answer reads all tasks and is the same for every slot
        slots.fallback = _at_working_version(slots, service.previous)
    if _may_fill(slots.fallback, slot.key):
        return slots.fallback
    return slots


def _may_fill(slots: SlotSet, key: SlotKey) -> bool:
    """Return False for a global service's slot on a node that the constraints of the desired spec exclude."""
    _, node_id = key
    return not node_id or node_matches(slots.draft, slots.wanted.spec, node_id)


def _at_working_version(slots: SlotSet, previous: PreviousSpec | None) -> SlotSet:
    """Return the slots at the `previous` version if that version has worked and the newest hasn't."""
    view = slots.draft
    service = slots.service
    if previous is None or previous.is_unproven:
        return slots
    if previous.spec == service.spec or has_worked(view, service):
        return slots
    for task in view.tasks_of_service(service.id):
        if task.spec == previous.spec and is_live(task):
            return slots.at_version(previous, task.revision)
    # No task of the old version is left, so the newest version may have converted all the data. Only the record of a `stackd
    # stop` can rule that out: it lists the slots on whose data another version may have run, and `_may_have_migrated` has
    # already excluded those slots. The answer is cached for all slots, so slot 1 stands for any replica.
    has_data = bool(pinning_data(view, service, slots.wanted.spec, slot=1))
    if has_data and not data_before_release(service):
        return slots
    return slots.at_version(previous, service.revision)


def _may_have_migrated(slots: SlotSet, slot: Slot) -> bool:
    """Return True if the newest version has run on the replica's data."""
    view = slots.draft
    service = slots.service
    stop_record = data_before_release(service)  # `stackd stop` deletes the tasks, and leaves this record instead
    if stop_record is not None and slot.key in stop_record.opened:
        return True
    if not any(has_run(view.status_of(task.id)) for task in slot.tasks if task.spec == service.spec):
        return False
    number, _ = slot.key
    return bool(pinning_data(view, service, slots.wanted.spec, number))


def _has_other_version_taken_data(old_slots: SlotSet, slot: Slot) -> bool:
    """Return True if the last program that had the replica's data open was not the version of `old_slots`.

    For example, a release has converted the data and crashed, and the next release finds no node. A start-first task that
    failed beside the old task doesn't count, because the old task has gone on with that data.
    """
    view = old_slots.draft

    def ran_until(task: Task) -> tuple[bool, Instant]:
        status = view.status_of(task.id)
        return not is_terminal(status.state), status.at

    started = [task for task in slot.tasks if has_run(view.status_of(task.id))]
    if not started:
        return False
    if old_slots.wanted.is_up_to_date(max(started, key=ran_until)):
        return False
    number, _ = slot.key
    return bool(pinning_data(view, old_slots.service, old_slots.wanted.spec, number))
