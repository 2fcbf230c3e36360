"""Decides when a replica stops waiting for a task that lacks its image or a node. It tries its old version, or another node."""

from __future__ import annotations

from stackd.base.time import SECOND, Duration, Instant, after
from stackd.engine.slots.releases.old_version import old_task_lost_in_reboot, old_task_to_restart
from stackd.engine.slots.restart_attempts import attempts_after, delay_after, failure_count, short_runs_after
from stackd.engine.slots.slot_set import SlotSet
from stackd.engine.slots.slots import Slot, accepts_tasks, is_unplaceable, node_matches, spec_of, still_stopping
from stackd.engine.slots.started_tasks import was_refused
from stackd.engine.state.indexes.ledger import is_schedulable
from stackd.engine.state.model import Task
from stackd.engine.state.task_state import SELF_TERMINATED
from stackd.engine.state.view import View
from stackd.engine.state.volumes.task_data import is_pinned
from stackd.engine.update.versions import earlier_version
from stackd.spec.stack import RestartCondition

PULL_RETRY_TIME = Duration(30 * SECOND)
"""Time for which a node retries a failed pull before its task is scheduled again."""

PLACEMENT_TIME = Duration(SECOND)
"""Time in which a new task may still get the place that its predecessor has just left."""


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
    """Return a replica to its proven version if that has ended, and the update's task has no image or node, or never ran.

    It also returns if a reboot has ended both.
    """
    draft = slots.draft
    rebooted = old_task_lost_in_reboot(draft, slots.service, slot)
    old = rebooted or old_task_to_restart(draft, slots.service, slot)
    if old is None or (version := earlier_version(slots.service, old)) is None:
        return
    own, new, status = slots.at_version(version, old.revision), slot.live[0], draft.status_of(old.id)
    if not accepts_tasks(draft, own.service, own.wanted.spec, slot.key):
        return
    if is_unplaceable(draft, new):
        draft.wake(due := after(max(status.at, new.created_at), PLACEMENT_TIME), slots.service.id)
        if due > draft.now or still_stopping(draft, slot) is not None:
            return
    reason = "the host has stopped both versions" if rebooted else "the new version cannot be prepared"
    has_crashed = status.state in SELF_TERMINATED
    end = slots.stop if rebooted or was_refused(draft.status_of(new.id)) else slots.remove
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
