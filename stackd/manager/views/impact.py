"""The impact of a service's condition: how many of its tasks are missing, and for how long. It decides the severity."""

from __future__ import annotations

from typing import NamedTuple

from stackd.base.time import MINUTE, SECOND, Instant
from stackd.engine.slots.slots import Slot, is_finished, slots_of
from stackd.engine.state.model import Service, Task
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import NodeState
from stackd.engine.state.view import View
from stackd.manager.views.replica_counts import desired_task_count

OUTAGE_NS = 10 * SECOND
"""Time after which a service that has an error and no running task needs action. A single restart takes less by default."""

SLOW_START_NS = MINUTE
"""Time after which tasks that are missing without any error, such as during an image pull, are reported as a warning."""

SHORTFALL_NS = 5 * MINUTE
"""Time after which any missing task needs action."""


class Shortfall(NamedTuple):
    """A service's lack of running tasks. If `is_outage`, none runs, and `since` is when the last one stopped. Otherwise `since`
    is when the longest gap began.
    """

    since: Instant
    is_outage: bool

    def needs_action(self, now: Instant, *, has_error: bool) -> bool:
        return now - self.since >= (OUTAGE_NS if self.is_outage and has_error else SHORTFALL_NS)


def find_shortfall(view: View, service: Service) -> Shortfall | None:
    """Return since when a service has had fewer running tasks than it should, or None if it has enough or is a job."""
    if service.iteration or not (wanted := desired_task_count(view, service)):
        return None
    slots = [slot for slot in slots_of(view, service).values() if slot.live or is_finished(view, slot)]
    gaps = [since for slot in slots if (since := _vacant_since(view, slot)) is not None]
    filled = len(slots) - len(gaps)
    if filled >= wanted:
        return None
    gaps = gaps or [service.updated_at]  # the missing tasks have not been created yet
    return Shortfall(min(gaps), is_outage=False) if filled else Shortfall(max(gaps), is_outage=True)


def _vacant_since(view: View, slot: Slot) -> Instant | None:
    """Return since when no task has run in a slot, or None if one runs or the slot's work is complete."""
    if not slot.live and view.status_of(slot.latest.id).state is TaskState.COMPLETE:
        return None
    ends = [_end_of(view, task, slot) for task in slot.tasks if view.status_of(task.id).running_at]
    if None in ends:
        return None
    first = slot.tasks[0]
    return max(filter(None, ends), default=min(first.created_at, first.failing_since or first.created_at))


def _end_of(view: View, task: Task, slot: Slot) -> Instant | None:
    """Return when a task that once ran stopped or lost its node, or None if it still runs."""
    status, node = view.status_of(task.id), view.node_statuses.get(task.node_id)
    if status.state is not TaskState.RUNNING:
        return status.at
    if node is None:
        return slot.latest.created_at
    return node.at if node.state is NodeState.DOWN else None
