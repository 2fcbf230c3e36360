"""Finds the replicas that are down only because an update's task lacks its image or a node (design/063)."""

from __future__ import annotations

from stackd.engine.slots.readiness import is_proven
from stackd.engine.slots.restart_policy import may_restart
from stackd.engine.slots.rollout_state import current_rollout
from stackd.engine.slots.slots import DesiredSpec, Slot, is_unplaceable
from stackd.engine.state.fixed_addresses import needs_address_of
from stackd.engine.state.model import Service, Task
from stackd.engine.state.task_state import SELF_TERMINATED, TaskState
from stackd.engine.state.task_waits import EXCUSED
from stackd.engine.state.values import RolloutState
from stackd.engine.state.view import View


def old_task_to_restart(view: View, service: Service, slot: Slot) -> Task | None:
    """Return the ended task whose proven version a replica should run until the new one can start, or None."""
    rollout = current_rollout(view, service)
    if rollout is None or len(slot.live) != 1 or (new := slot.live[0]).spec != service.spec:
        return None
    old = next((one for one in reversed(slot.tasks) if one.spec != service.spec and one.desired is TaskState.SHUTDOWN), None)
    is_paused = rollout.state is RolloutState.PAUSED
    if old is None or not (_lacks_image(view, new, is_paused=is_paused) or _lacks_node_after_crash(view, old, new)):
        return None
    wanted = DesiredSpec(view, service)
    if has_started_newest(view, service, slot) or wanted.is_up_to_date(old):
        return None
    if not is_proven(view, service, old) or not may_restart(view, old):
        return None
    has_no_room = old.created_at > rollout.started_at and not view.status_of(old.id).prepared_at
    # An update replaces these without waiting for its task, so it would undo the restart at once.
    is_replaced_at_once = has_no_room or needs_address_of(wanted.spec, [old])
    return old if is_paused or (rollout.state is RolloutState.UPDATING and not is_replaced_at_once) else None


def _lacks_image(view: View, new: Task, *, is_paused: bool) -> bool:
    status = view.status_of(new.id)
    return (status.lacks_image and status.state < TaskState.READY) or (is_paused and status.state is TaskState.REJECTED)


def _lacks_node_after_crash(view: View, old: Task, new: Task) -> bool:
    """Return True if `new` has no node, and took over from a task that had crashed or was restarting after a crash."""
    if new.replaces != old.id or not is_unplaceable(view, new) or view.status_of(new.id).reason in EXCUSED:
        return False
    status = view.status_of(old.id)
    return status.state in SELF_TERMINATED or bool(old.failures and old.node_id and not status.running_at)


def has_started_newest(view: View, service: Service, slot: Slot) -> bool:
    statuses = (view.status_of(task.id) for task in slot.tasks if task.spec == service.spec)
    return any(one.running_at or one.exit_code is not None or one.state is TaskState.STARTING for one in statuses)
