"""Whether waiting will do: tasks of a service that no node takes, or that a node refuses to run however often it is asked.

The engine goes on trying all the same, because a person may mend the cause at any time. Who waits for the service wants to know
that nothing will come by itself. Reads only.
"""

from __future__ import annotations

from typing import NamedTuple

from stackd.base.time import SECOND, Duration, Instant
from stackd.engine.schedule.filters import FILTERS
from stackd.engine.slots.slots import Slot, Wanted, is_live, slots_of
from stackd.engine.slots.tasks import task_name
from stackd.engine.state.model import Service
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.taskstate import BY_ITSELF, TaskState
from stackd.engine.state.view import View

LASTING = frozenset(one.code for one in FILTERS if not one.about_usage) - {"schedule.not_ready", "schedule.executor"}
"""Why no node takes a task, as long as nobody changes a node or the service. Others make room, come back, or get their engine
back."""


SOON = Duration(10 * SECOND)
"""For a next try that comes within this time one may wait: a registry can have hiccups, and another node the image."""


class Stuck(NamedTuple):
    """Why a task doesn't run, in words, and since when that is so."""

    reason: str
    at: Instant


def refusal_of(view: View, service: Service) -> Stuck | None:
    """The first slot that gets no task by waiting: no node suits it; or its last one was refused, and the one before it too,
    or the next try is far off. None while it may still come."""
    if service.removing or service.spec not in view.specs:
        return None
    wanted = Wanted(view, service)
    for slot in slots_of(view, service).values():
        for task in slot.live:
            status = view.status_of(task.id)
            if status.state is TaskState.PENDING and status.reason in LASTING:
                return Stuck(f"{task_name(service, task)}: {status.error}", status.at)
        refused = _refused_in_a_row(view, wanted, service.iteration, slot)
        if refused and (len(refused) > 1 or wanted.spec.restart.delay_ns > SOON):
            last = refused[0]
            name = task_name(service, next(task for task in slot.tasks if task.id == last.id))
            return Stuck(f"{name} {last.state.word}: {last.error or last.message}", last.at)
    return None


def _refused_in_a_row(view: View, wanted: Wanted, iteration: int, slot: Slot) -> list[TaskStatus]:
    """The latest tries of the wanted spec that were refused, the last one first; none if one is running."""
    refused: list[TaskStatus] = []
    for task in reversed(slot.tasks):
        status = view.status_of(task.id)
        if not wanted.is_clean(task) or task.iteration != iteration:
            break
        if status.state in BY_ITSELF:
            if not _is_refused(status):
                break
            refused.append(status)
        elif status.state is TaskState.RUNNING and is_live(task):
            return []
    return refused


def _is_refused(status: TaskStatus) -> bool:
    """Whether the executor said that it can't run the task at all. A program that ran and ended is none of that, nor one that
    was never healthy: those have an exit code."""
    never_ran = not status.running_at and status.exit_code is None
    return status.state is TaskState.REJECTED or (status.state is TaskState.FAILED and never_ran)
