"""Read-only detection of stuck tasks: those that no node is suitable for, or that a node keeps rejecting.

The engine keeps retrying, because the cause may be fixed at any time. A stuck task fails its deployment without waiting for the
progress deadline.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from stackd.base.ids import SpecDigest
from stackd.base.time import SECOND, Duration, Instant
from stackd.engine.schedule.filters import FILTERS
from stackd.engine.slots.slot_set import task_name
from stackd.engine.slots.slots import DesiredSpec, Slot, is_live, slots_of
from stackd.engine.slots.started_tasks import has_run
from stackd.engine.state.dirty import Scope, SlotKey
from stackd.engine.state.model import Service
from stackd.engine.state.services.task_waits import VOLUME_MISSING
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.task_state import SELF_TERMINATED, TaskState
from stackd.engine.state.view import View

PERSISTENT_FAILURE_CODES = frozenset((VOLUME_MISSING, *(one.code for one in FILTERS if not one.about_usage))) - {
    "schedule.not_ready",
    "schedule.executor",
}
"""Scheduling failure codes that persist until a user changes a node or the service.

Other failures can clear by themselves, when capacity is freed or a node or its Docker Engine recovers.
"""


RETRY_WAIT_MAX = Duration(10 * SECOND)
"""Longest restart delay that a client keeps waiting through after a node rejected a task, before it reports the task as stuck.
A retry can succeed if a registry recovers or another node has the image.
"""


class StuckTask(NamedTuple):
    """The reason why a task is stuck, the time since when, and its slot and spec. Unless it `is_rejected`, it has no node."""

    reason: str
    at: Instant
    slot: SlotKey
    spec: SpecDigest
    is_rejected: bool = False


def find_stuck_task(view: View, service: Service) -> StuckTask | None:
    """Return why the service's first stuck replica cannot start, or None if waiting may still help."""
    return next(stuck_tasks(view, service), None)


def stuck_tasks(view: View, service: Service, scope: Scope = None) -> Iterator[StuckTask]:
    """Yield the reasons why replicas of a service cannot start.

    A slot is stuck if no node is suitable, if its last two tasks were rejected, or if one was and the restart delay is long.
    With `scope`, only those slots are checked.
    """
    if service.removing or service.spec not in view.specs:
        return
    wanted = DesiredSpec(view, service)
    for slot in slots_of(view, service, scope).values():
        for task in slot.live:
            status = view.status_of(task.id)
            if has_no_suitable_node(status):
                yield StuckTask(f"{task_name(service, task)}: {status.error}", status.at, slot.key, task.spec)
        refused = _consecutive_rejections(view, wanted, service.iteration, slot)
        if refused and (len(refused) > 1 or wanted.spec.restart.delay_ns > RETRY_WAIT_MAX):
            last = refused[0]
            name = task_name(service, next(task for task in slot.tasks if task.id == last.id))
            reason = f"{name} {last.state.word}: {last.error or last.message}"
            yield StuckTask(reason, last.at, slot.key, service.spec, is_rejected=True)


def has_no_suitable_node(status: TaskStatus) -> bool:
    """Return True if a task will stay pending until a user changes a node or the service."""
    return status.state is TaskState.PENDING and status.reason in PERSISTENT_FAILURE_CODES


def _consecutive_rejections(view: View, wanted: DesiredSpec, iteration: int, slot: Slot) -> list[TaskStatus]:
    """Return the statuses of a replica's latest tasks, newest first, for as long as they have the current spec and their node
    could not start them. Empty if a task is running.
    """
    refused: list[TaskStatus] = []
    for task in reversed(slot.tasks):
        status = view.status_of(task.id)
        if not wanted.is_up_to_date(task) or task.iteration != iteration:
            break
        if status.state in SELF_TERMINATED:
            if not _is_rejected(status):
                break
            refused.append(status)
        elif status.state is TaskState.RUNNING and is_live(task):
            return []
    return refused


def _is_rejected(status: TaskStatus) -> bool:
    """Return True if the executor could not start the task at all.

    A program that ran and exited, or never became healthy, has an exit code and does not count.
    """
    return status.state is TaskState.REJECTED or (status.has_failed and not has_run(status))
