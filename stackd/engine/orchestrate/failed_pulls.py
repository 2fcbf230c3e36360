"""Decides when a replica stops waiting for a node that can't pull its image. It tries its old version, or another node."""

from __future__ import annotations

from stackd.base.time import SECOND, Duration, Instant, after
from stackd.engine.slots.readiness import is_proven
from stackd.engine.slots.restart_attempts import attempts_after, delay_after, failure_count, short_runs_after
from stackd.engine.slots.restart_policy import may_restart
from stackd.engine.slots.rollout_state import current_rollout
from stackd.engine.slots.slot_set import SlotSet
from stackd.engine.slots.slots import Slot, accepts_tasks, node_matches, spec_of
from stackd.engine.state.fixed_addresses import needs_address_of
from stackd.engine.state.ledger import is_schedulable
from stackd.engine.state.model import Task
from stackd.engine.state.task_data import is_pinned
from stackd.engine.state.task_state import SELF_TERMINATED, TaskState
from stackd.engine.state.values import RolloutState
from stackd.engine.state.view import View
from stackd.engine.update.containment import has_started_newest
from stackd.engine.update.versions import earlier_version
from stackd.spec.stack import RestartCondition

PULL_RETRY_TIME = Duration(30 * SECOND)
"""Time for which a node retries a failed pull before its task is scheduled again."""


def pull_given_up_at(view: View, slot: Slot, task: Task) -> Instant:
    """Return the time at which a task without its image is replaced, or 0 if it stays: a job, a replica that an older task
    still serves, and one that has no other node to go to.
    """
    status = view.status_of(task.id)
    if not status.lacks_image or task.iteration or not task.slot or len(slot.live) > 1:
        return Instant(0)
    spec = spec_of(view, task.spec)
    if is_pinned(view, task) or spec.restart.condition is RestartCondition.NONE:
        return Instant(0)
    others = (node for node in view.nodes.values() if node.id != task.node_id and node_matches(view, spec, node.id))
    has_choice = any(is_schedulable(node, view.node_statuses.get(node.id)) for node in others)
    return after(status.at, PULL_RETRY_TIME) if has_choice else Instant(0)


def restart_old_version(slots: SlotSet, slot: Slot) -> None:
    """Return a replica to its proven version if that has ended, and the update's task turns out to have no image."""
    draft, old = slots.draft, _task_to_restart(slots, slot)
    if old is None or (version := earlier_version(slots.service, old)) is None:
        return
    own, new, status = slots.at_version(version, old.revision), slot.live[0], draft.status_of(old.id)
    if not accepts_tasks(draft, own.service, own.wanted.spec, slot.key):
        return
    reason, has_crashed = "the new version cannot be prepared", status.state in SELF_TERMINATED
    end = slots.stop if draft.status_of(new.id).state is TaskState.REJECTED else slots.remove
    end(new, reason)
    again = own.create_task(
        slot.key,
        reason,
        held=True,
        restarts=attempts_after(draft, own.service, old) if has_crashed else old.restarts,
        failures=failure_count(draft, own.service, old),
        short_runs=short_runs_after(draft, own.service, old),
    )
    own.start(again, reason, after(status.at, delay_after(draft, own.service, old)) if has_crashed else None)


def _task_to_restart(slots: SlotSet, slot: Slot) -> Task | None:
    view, service = slots.draft, slots.service
    rollout = current_rollout(view, service)
    if rollout is None or len(slot.live) != 1 or slot.live[0].spec != service.spec:
        return None
    status, is_paused = view.status_of(slot.live[0].id), rollout.state is RolloutState.PAUSED
    is_retrying = status.lacks_image and status.state < TaskState.READY
    if not (is_retrying or (is_paused and status.state is TaskState.REJECTED)) or has_started_newest(slots, slot):
        return None
    old = next((one for one in reversed(slot.tasks) if one.spec != service.spec and one.desired is TaskState.SHUTDOWN), None)
    if old is None or not is_proven(view, service, old) or not may_restart(view, old) or slots.wanted.is_up_to_date(old):
        return None
    has_no_room = old.created_at > rollout.started_at and not view.status_of(old.id).prepared_at
    # An update replaces these without waiting for its image, so it would undo the restart at once.
    is_replaced_at_once = has_no_room or needs_address_of(slots.wanted.spec, [old])
    return old if is_paused or (rollout.state is RolloutState.UPDATING and not is_replaced_at_once) else None
