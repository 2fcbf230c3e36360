"""Marks tasks as orphaned when their node has been down for a day, so that nothing waits for them to stop."""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from stackd.base.time import DAY, Duration, Instant, after
from stackd.engine.slots.slot_set import SlotSet
from stackd.engine.slots.slots import is_lost
from stackd.engine.state.dirty import DEADLINE
from stackd.engine.state.model import Task
from stackd.engine.state.status import NodeStatus
from stackd.engine.state.task_state import Stranded, TaskState
from stackd.engine.state.values import NodeState

ORPHANED_AFTER = Duration(DAY)
"""Time for which a node may be down before its tasks are orphaned, as in SwarmKit."""


def orphaned_at(node: NodeStatus) -> Instant:
    return after(node.at, ORPHANED_AFTER)


def orphan_lost(slots: SlotSet) -> None:
    """Mark the service's tasks as orphaned if their node has been down for too long, and set a timer for those on nodes that
    went down more recently.
    """
    draft = slots.draft
    for task, node in list(_lost_tasks(slots)):
        due = orphaned_at(node)
        if due > draft.now:
            draft.wake(due, slots.service.id)
            continue
        if task.stranded is Stranded.SERVING:
            continue  # it would lose its addresses
        orphaned = msgspec.structs.replace(
            draft.status_of(task.id),
            state=TaskState.ORPHANED,
            at=draft.now,
            message="orphaned",
            error="the task's node has been down for too long",
        )
        draft.put(orphaned)


def _lost_tasks(slots: SlotSet) -> Iterator[tuple[Task, NodeStatus]]:
    """Yield the service's unfinished tasks on down nodes, each with the node's status. Only the replica slots being reconciled
    are searched, unless one of the service's timers has expired.
    """
    view = slots.draft
    if slots.scope is not None and DEADLINE not in slots.scope:
        tasks = [task for slot in slots.in_scope() for task in slot.tasks]
    else:
        tasks = [task for node in view.nodes_in(NodeState.DOWN) for task in view.tasks_of_node(node.id)]
    for task in tasks:
        node = view.node_statuses.get(task.node_id)
        if node is None or node.state is not NodeState.DOWN or task.service_id != slots.service.id or not is_lost(view, task):
            continue
        if TaskState.ASSIGNED <= view.status_of(task.id).state <= TaskState.RUNNING:
            yield task, node
