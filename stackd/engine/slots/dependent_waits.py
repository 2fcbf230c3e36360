"""Keeps a database's task running until the dependents that stop anyway have stopped (`stops_before`, design/016)."""

from __future__ import annotations

from stackd.base.time import SECOND, Duration, Instant, after
from stackd.engine.slots.slot_set import SlotSet
from stackd.engine.slots.slots import spec_of
from stackd.engine.slots.stops_before import dependents_stopping_first, runs_program, tasks_due_to_stop
from stackd.engine.state.model import Service, Task
from stackd.engine.state.view import View

STOP_MARGIN = Duration(30 * SECOND)
"""Time beyond the dependents' drain times and grace periods after which a database stops regardless, as when their node hangs.
"""


def awaited_dependents(view: View, database: Service) -> dict[str, list[Task]]:
    """Return the tasks that must stop before a database does, by the name of their service.

    A removed database waits for no update: that may wait for the service which takes its place.
    """
    awaited = {}
    for dependent in dependents_stopping_first(view, database):
        if tasks := tasks_due_to_stop(view, dependent, with_updates=not database.removing):
            awaited[dependent.name] = tasks
    return awaited


def waits_for_dependents(slots: SlotSet, task: Task) -> bool:
    """Return True if a task that could stop now must wait for dependents, and record that, so that they are suspended.

    The record lasts only as long as each pass asks again.
    """
    draft = slots.draft
    if not runs_program(draft, task):
        return False
    awaited = [other for tasks in awaited_dependents(draft, slots.service).values() for other in tasks]
    if not awaited:
        return False
    since = (draft.tasks.get(task.id) or task).ready_to_stop_at or draft.now
    limit = _wait_limit(draft, slots.service, since)
    if limit <= draft.now:
        return False
    slots.change(task, ready_to_stop_at=since)
    draft.ready_to_stop.add(task.id)
    draft.wake(limit, slots.service.id)
    return True


def _wait_limit(view: View, database: Service, since: Instant) -> Instant:
    """Return the end of a wait. Dependents may stop one after the other, so their times add up."""
    allowed = STOP_MARGIN
    for dependent in dependents_stopping_first(view, database):
        digests = {task.spec for task in view.each_task_of_service(dependent.id)}
        specs = [row.spec for row in map(view.specs.get, digests) if row is not None] or [spec_of(view, dependent.spec)]
        allowed = Duration(allowed + max(spec.drain_time_ns + spec.container.stop_grace_ns for spec in specs))
    return after(since, allowed)
