"""Decides how long a replaced task may finish its requests before it gets the stop signal (design/routes)."""

from __future__ import annotations

from stackd.base.time import Duration
from stackd.engine.slots.slots import is_live, is_running
from stackd.engine.state.dirty import slot_key
from stackd.engine.state.model import Task
from stackd.engine.state.task_state import has_process
from stackd.engine.state.view import View


def finish_time(view: View, task: Task) -> Duration:
    """Return the time that a stopping task has for its requests in progress.

    It has none unless another task of its replica runs, as after a start-first update. So nothing that needs the task gone,
    such as the restart of a crashed successor, ever waits for a request.
    """
    if is_live(task) or not has_process(view.status_of(task.id).state):
        return Duration(0)
    service = view.services.get(task.service_id)
    row = view.specs.get(task.spec)
    if service is None or row is None or not service.settings.finish_time_ns or row.spec.fence:
        return Duration(0)
    replica = view.tasks_in_slots(service.id, {slot_key(task)})
    if not any(is_live(other) and is_running(view, other) for other in replica):
        return Duration(0)
    return service.settings.finish_time_ns


def dependent_finishers(view: View, task: Task) -> list[Task]:
    """Return the stopping tasks whose `finish_time` may depend on the state of `task`."""
    service = view.services.get(task.service_id)
    if service is None or not service.settings.finish_time_ns:
        return []
    replica = view.tasks_in_slots(service.id, {slot_key(task)})
    return [other for other in replica if not is_live(other) and has_process(view.status_of(other.id).state)]
