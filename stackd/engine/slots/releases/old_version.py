"""Finds the replicas that are down only because an update's task lacks its image or a node, or can't start, or because
their host has rebooted.

See design/releases.
"""

from __future__ import annotations

from stackd.engine.slots.readiness import has_proof, is_proven
from stackd.engine.slots.restart_policy import may_restart
from stackd.engine.slots.rollout_state import current_rollout
from stackd.engine.slots.slots import DesiredSpec, Slot, is_unplaceable, spec_of
from stackd.engine.slots.started_tasks import may_have_run, was_refused
from stackd.engine.slots.volumes.data_guard import may_replica_return
from stackd.engine.state.dirty import slot_key
from stackd.engine.state.model import Service, Task
from stackd.engine.state.networks.fixed_addresses import needs_address_of
from stackd.engine.state.services.task_waits import EXCUSED
from stackd.engine.state.status import Rollout
from stackd.engine.state.task_state import SELF_TERMINATED, TaskState
from stackd.engine.state.values import RolloutState
from stackd.engine.state.view import View


def old_task_to_restart(view: View, service: Service, slot: Slot) -> Task | None:
    """Return the ended task whose proven version a replica should run until the new one can start, or None."""
    rollout = current_rollout(view, service)
    if rollout is None or len(slot.live) != 1 or (new := slot.live[0]).spec != service.spec:
        return None
    old = _last_old_task(view, service, slot)
    is_paused = rollout.state is RolloutState.PAUSED
    is_refused = is_paused and was_refused(view.status_of(new.id))
    if old is None or not (is_refused or _lacks_image(view, new) or _lacks_node_after_crash(view, old, new)):
        return None
    wanted = DesiredSpec(view, service)
    has_tried_newest = any(may_have_run(view, task) for task in slot.tasks if task.spec == service.spec)
    if has_tried_newest or wanted.is_up_to_date(old):
        return None
    if not is_proven(view, service, old):
        return None
    if not may_replica_return(view, service, spec_of(view, old.spec), slot.key):
        return None
    if not may_restart(view, old) and not (is_refused and _was_stopped_by(view, old, rollout)):
        return None
    has_no_room = old.created_at > rollout.started_at and not view.status_of(old.id).prepared_at
    # An update replaces these without waiting for its task, so it would undo the restart at once.
    is_replaced_at_once = has_no_room or needs_address_of(wanted.spec, [old])
    return old if is_paused or (rollout.state is RolloutState.UPDATING and not is_replaced_at_once) else None


def may_resume(view: View, service: Service, old: Task) -> bool:
    """Return True if only its host has ended a task of an earlier version, and that version may start on its data again."""
    if not view.status_of(old.id).is_interrupted or not may_restart(view, old):
        return False
    return may_replica_return(view, service, spec_of(view, old.spec), slot_key(old))


def old_task_lost_in_reboot(view: View, service: Service, slot: Slot) -> Task | None:
    """Return the task that served beside a replica's unproven new task until a reboot ended both, or None.

    A node reports them one by one. If the old task comes first, the new one still seems to run, and is left alone with it.
    """
    rollout = current_rollout(view, service)
    if rollout is None or rollout.state is not RolloutState.UPDATING or has_proof(rollout) or len(slot.live) != 1:
        return None
    new = slot.live[0]
    if new.spec != service.spec or not view.status_of(new.id).is_interrupted:
        return None
    old = _last_old_task(view, service, slot)
    if old is None or old.id != new.replaces or DesiredSpec(view, service).is_up_to_date(old):
        return None
    return old if is_proven(view, service, old) and may_resume(view, service, old) else None


def _last_old_task(view: View, service: Service, slot: Slot) -> Task | None:
    """Return a replica's last stopped task of an earlier version. Releases that couldn't start have left nothing behind."""
    for task in reversed(slot.tasks):
        if task.spec == service.spec or task.desired is not TaskState.SHUTDOWN:
            continue
        if is_proven(view, service, task) or not was_refused(view.status_of(task.id)):
            return task
    return None


def _was_stopped_by(view: View, old: Task, rollout: Rollout) -> bool:
    """Return True if a task ran until the update stopped it. Its return is then no restart that its policy could forbid."""
    status = view.status_of(old.id)
    return status.state is TaskState.SHUTDOWN and bool(status.running_at) and status.at >= rollout.started_at


def _lacks_image(view: View, new: Task) -> bool:
    status = view.status_of(new.id)
    return status.lacks_image and status.state < TaskState.READY


def _lacks_node_after_crash(view: View, old: Task, new: Task) -> bool:
    """Return True if `new` has no node, and took over from a task that had crashed or was restarting after a crash."""
    if new.replaces != old.id or not is_unplaceable(view, new) or view.status_of(new.id).reason in EXCUSED:
        return False
    status = view.status_of(old.id)
    return status.state in SELF_TERMINATED or bool(old.failures and old.node_id and not status.running_at)
