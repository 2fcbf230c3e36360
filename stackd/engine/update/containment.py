"""Keeps a release that is paused, or hasn't succeeded on any replica yet, from spreading (semantics 8.4).

Restarts, drains and scaling create tasks outside the updater's limits. These functions choose the version of such tasks.
"""

from __future__ import annotations

from stackd.engine.slots.nodes.task_moves import drains_start_first
from stackd.engine.slots.readiness import was_stable
from stackd.engine.slots.releases.old_version import has_started_newest
from stackd.engine.slots.restart_policy import may_restart
from stackd.engine.slots.rollout_state import current_rollout
from stackd.engine.slots.slot_set import SlotSet
from stackd.engine.slots.slots import Slot, is_live, is_lost, node_matches
from stackd.engine.slots.volumes.data_at_stop import data_before_release
from stackd.engine.state.dirty import SlotKey, slot_key
from stackd.engine.state.model import Task
from stackd.engine.state.task_state import SELF_TERMINATED, TaskState
from stackd.engine.state.values import PAUSED, PreviousSpec, RolloutState
from stackd.engine.state.volumes.task_data import pinning_data
from stackd.engine.update.versions import earlier_version, has_worked
from stackd.spec.stack import FailureAction


def for_successor(slots: SlotSet, task: Task, *, is_moving: bool) -> SlotSet:
    """Return the slots at the version that the replacement of `task` gets: its own, or else the newest (`slots` itself)."""
    rollout, version = current_rollout(slots.draft, slots.service), earlier_version(slots.service, task)
    if rollout is None or version is None or slots.wanted.is_up_to_date(task):
        return slots
    own = slots.at_version(version, task.revision)
    if not _may_fill(own, slot_key(task)):
        return slots
    if rollout.state in PAUSED:
        return own
    if rollout.state is not RolloutState.UPDATING or version.is_unproven:
        return slots
    if _lacks_new_image(slots):
        return own  # the replica would be down for as long as the pull fails
    is_first_batch = rollout.done <= len(rollout.failed) + len(rollout.not_before)  # it lasts until its delay has passed
    may_fail = is_first_batch and slots.service.settings.update.failure_action is not FailureAction.CONTINUE
    if is_moving:
        return own if may_fail or drains_start_first(own) else slots
    return own if may_fail and _is_on_trial_elsewhere(slots, task) else slots


def _lacks_new_image(slots: SlotSet) -> bool:
    """Return True if a node is failing to pull the update's image, even for a task that was just withdrawn."""
    view, service = slots.draft, slots.service
    own = (one for one in view.tasks_without_image() if one.service_id == service.id)
    return any(one.spec == service.spec and not is_lost(view, one) for one in own)


def _is_on_trial_elsewhere(slots: SlotSet, task: Task) -> bool:
    """Return True if the update is starting its new version in other slots than that of `task`, and only there."""
    started = {
        slot_key(one)
        for one in slots.draft.transitioning_tasks(slots.service.id)
        if one.spec == slots.service.spec and one.desired is TaskState.RUNNING
    }
    return bool(started) and slot_key(task) not in started


def for_empty_slot(slots: SlotSet, slot: Slot) -> SlotSet:
    """Return the slots at the version that fills `slot`: the one that it ran until it was stopped, or for a new replica of a
    paused update, the one that worked. Otherwise return `slots` itself.
    """
    view = slots.draft
    if (rollout := current_rollout(view, slots.service)) is None or _may_have_migrated(slots, slot):
        return slots
    stopped = [task for task in slot.tasks if task.desired is TaskState.SHUTDOWN and not task.is_canary]
    for task in reversed(stopped):
        status = view.status_of(task.id)
        is_earlier = earlier_version(slots.service, task) is not None
        if is_earlier and status.running_at and not may_restart(view, task):
            return slots
        has_run = status.running_at if is_earlier else task.spec == slots.service.spec and was_stable(view, slots.service, task)
        if has_run and status.state not in SELF_TERMINATED:
            return for_successor(slots, task, is_moving=True)
    if rollout.state is not RolloutState.PAUSED:
        return slots
    if slots.fallback is None:
        slots.fallback = _at_working_version(slots, slots.service.previous)
    return slots.fallback if _may_fill(slots.fallback, slot.key) else slots


def _may_fill(version: SlotSet, key: SlotKey) -> bool:
    """Return False for a global service's slot on a node that the version's constraints exclude."""
    _, node_id = key
    return not node_id or node_matches(version.draft, version.wanted.spec, node_id)


def _at_working_version(slots: SlotSet, previous: PreviousSpec | None) -> SlotSet:
    view, service = slots.draft, slots.service
    if previous is None or previous.is_unproven or previous.spec == service.spec or has_worked(view, service):
        return slots
    peer = next((task for task in view.tasks_of_service(service.id) if task.spec == previous.spec and is_live(task)), None)
    if peer is None and pinning_data(view, service, slots.wanted.spec, slot=1) and not data_before_release(service):
        return slots  # nothing shows that the old version can still read the data
    return slots.at_version(previous, (peer or service).revision)


def _may_have_migrated(slots: SlotSet, slot: Slot) -> bool:
    """Return True if the newest version has run on the replica's data. Only a rollback may start an older one on it."""
    if (data := data_before_release(slots.service)) and slot.key in data.opened:
        return True
    view, service = slots.draft, slots.service
    return has_started_newest(view, service, slot) and bool(pinning_data(view, service, slots.wanted.spec, slot.key[0]))
