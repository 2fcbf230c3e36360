"""Invariant check for canary updates: no old task is replaced until the canary has finished, and none at all if it fails."""

from __future__ import annotations

from collections.abc import Iterator

from stackd.engine.slots.slots import is_live, task_eviction_reason
from stackd.engine.state.dirty import slot_key
from stackd.engine.state.model import Service, Task
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import RolloutState
from stackd.engine.state.values.canary import CanaryPhase
from stackd.engine.state.view import View


def check_canary(old: View, new: View, service: Service) -> Iterator[str]:
    """Check that only canary tasks run the new spec while a canary is in progress, and that no replica's running task is
    stopped because of the canary.

    This covers the transition in which a canary fails and the service is paused or rolled back.
    """
    before, rollout, earlier = old.rollouts.get(service.id), new.rollouts.get(service.id), old.services.get(service.id)
    if before is None or before.canary is None or before.canary.phase is CanaryPhase.FINISHED or rollout is None:
        return
    is_unfinished = rollout.canary is not None and rollout.canary.phase is not CanaryPhase.FINISHED
    events = {event.kind for event in new.events_after(old.event_seq) if event.subject == service.name}
    is_rolled_back = rollout.state is RolloutState.ROLLBACK_STARTED and "canary.failed" in events
    if earlier is None or earlier.previous is None or not (is_unfinished or is_rolled_back):
        return
    if rollout.generation != before.generation and events & {"canary.passed", "canary.unjudged", "canary.promoted"}:
        return  # the next update began in the same transition
    for task in new.tasks_of_service(service.id):
        was = old.tasks.get(task.id)
        if task.spec == before.target and not task.is_canary and (was is None or was.is_canary):
            yield f"task {task.id} of {service.name} has the spec of a canary that has not passed"
        if was is not None and is_live(was) and task.spec == earlier.previous.spec and _was_replaced(new, task):
            yield f"task {task.id} of {service.name} was stopped for a canary that has not passed"


def _was_replaced(view: View, task: Task) -> bool:
    """Return True if a running task was stopped although nothing evicted it from its node, and its replica has no other running
    task.
    """
    if task.is_canary or task.desired is not TaskState.SHUTDOWN or task_eviction_reason(view, task):
        return False
    tasks = view.tasks_in_slots(task.service_id, {slot_key(task)})
    running = [one for one in tasks if not one.is_canary and view.status_of(one.id).state is TaskState.RUNNING]
    is_moving = any(one.replaces == task.id and one.spec == task.spec for one in tasks)
    return task in running and not any(map(is_live, running)) and not is_moving
