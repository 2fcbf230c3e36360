"""Fallback from a start-first to a stop-first update when the old and new task cannot fit at the same time.

With a host port on every node, a limit of one task per node, or a full cluster, a start-first task would wait forever for its
predecessor's resources. The fallback applies, with an event, only if no stopping task and no other slot of the update is about
to free resources.
"""

from __future__ import annotations

from dataclasses import replace

import msgspec

from stackd.engine.schedule.node_set import reusable_resources
from stackd.engine.schedule.placement import Placements, TaskGroup, place
from stackd.engine.schedule.spread import NodeProvider
from stackd.engine.slots.replacement_order import task_starts_first
from stackd.engine.slots.slot_set import task_name
from stackd.engine.slots.slots import is_live
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Task
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import NodeState
from stackd.engine.state.view import View
from stackd.engine.update.port_exchange import PORT_IN_USE
from stackd.spec.stack import UpdateOrder


def fall_back_to_stop_first(draft: Draft, group: TaskGroup, nodes: NodeProvider, placements: Placements) -> None:
    """Try again to schedule the tasks of a start-first update that found no node, this time stop-first, so that they can reuse
    the resources of the tasks that they replace. The results are added to `placements`.
    """
    _requeue_port_waits(draft, placements)
    if _capacity_will_be_freed(draft, group, nodes, placements):
        return
    tasks = [_stop_first(task) for task in group.tasks if _may_fall_back(draft, group, task)]
    discounts = {task.id: found for task in tasks if (found := reusable_resources(draft, group.service, task)) is not None}
    second = place(replace(group, tasks=tasks), nodes, discounts)
    for task in tasks:
        if task.id in second.assigned:
            draft.put(_stop_first(draft.tasks.get(task.id) or task), "no node can run the old and the new task at once")
            name, why = task_name(group.service, task), placements.unplaced.pop(task.id).message
            draft.event("rollout.gave_way", name, f"falling back to stop-first: {why}", stack=group.service.stack)
    placements.assigned |= second.assigned
    placements.given |= second.given
    if group.path_ranks:
        _place_behind_blocked_paths(group, nodes, placements)


def _requeue_port_waits(draft: Draft, placements: Placements) -> None:
    """Request another pass for the updates that lack a port, once a further one does: it may close a cycle of waits."""
    lacking = {task_id for task_id, failure in placements.unplaced.items() if failure.code == PORT_IN_USE}
    if all(draft.status_of(task_id).reason == PORT_IN_USE for task_id in lacking):
        return
    for task in draft.waiting_tasks():
        if task.replaces and (task.id in lacking or draft.status_of(task.id).reason == PORT_IN_USE):
            draft.more[task.service_id] = None


def _place_behind_blocked_paths(group: TaskGroup, nodes: NodeProvider, placements: Placements) -> None:
    """Give the start-first tasks that are left any node, however badly it is connected."""
    tasks = [task for task in group.tasks if task.id in placements.unplaced and task.id in group.beside]
    last = place(replace(group, tasks=tasks, beside={}), nodes, {})
    for task_id in last.assigned:
        del placements.unplaced[task_id]
    placements.assigned |= last.assigned
    placements.given |= last.given


def _capacity_will_be_freed(view: View, group: TaskGroup, nodes: NodeProvider, placements: Placements) -> bool:
    """Return True if resources will soon be freed without intervention: a task is stopping, or a start-first replacement of
    this service has a node and will stop the old task once it runs.
    """
    if any(info.stopping and info.status.state is NodeState.READY for info in nodes.all()):
        return True
    placed = [task for task in view.transitioning_tasks(group.service.id) if task.node_id or task.id in placements.assigned]
    return any(is_live(task) and _is_start_first(view, group, task) for task in placed)


def _may_fall_back(view: View, group: TaskGroup, task: Task) -> bool:
    return task.desired is TaskState.READY and task.order is None and _is_start_first(view, group, task)


def _is_start_first(view: View, group: TaskGroup, task: Task) -> bool:
    """Return True if the task must be running before its predecessor is stopped (start-first)."""
    old = view.tasks.get(task.replaces)
    if old is None or not is_live(old):
        return False
    return task_starts_first(task, group.service, view.rollouts.get(group.service.id))


def _stop_first(task: Task) -> Task:
    return msgspec.structs.replace(task, order=UpdateOrder.STOP_FIRST)
