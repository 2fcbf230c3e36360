"""Task stability: a running task counts as stable once it has run for the monitor period of its service.

A task that crashes at startup is also briefly running. The required time doubles with each stored failure, so that a
crash-looping service never looks healthy between crashes. Readers only know the time of the last log entry, so an entry is
written when a task becomes stable, even if only the time has changed.
"""

from __future__ import annotations

from stackd.base.time import SECOND, Duration, Instant, after
from stackd.engine.slots.slot_set import SlotSet
from stackd.engine.slots.slots import Slot
from stackd.engine.state.dirty import stability_wakeup_key
from stackd.engine.state.model import Service, Task
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.view import View

MIN_MONITOR_AFTER_FAILURE = Duration(SECOND)
"""Minimum time that a task must run after a failure to count as stable, even if `update_config.monitor` is zero. It is doubled
for each consecutive failure.
"""


def stable_at(view: View, service: Service, slot: Slot, task: Task) -> Instant:
    """Return the time at which a running task counts as stable: after the service's `update_config.monitor` period, doubled for
    each consecutive failure of the replica before it.
    """
    failures = len(consecutive_failures(view, slot, task))
    monitor_ns = service.settings.update.monitor_ns
    if failures:
        monitor_ns = Duration(max(monitor_ns, MIN_MONITOR_AFTER_FAILURE) << failures)
    return after(view.status_of(task.id).running_at, monitor_ns)


def consecutive_failures(view: View, slot: Slot, task: Task) -> list[Task]:
    """Return the consecutive failed tasks of the same spec that precede `task` in its slot, oldest first. Records that
    are about to be deleted are skipped, so that their deletion changes nothing.
    """
    failed: list[Task] = []
    for other in reversed(slot.tasks):
        if other.id == task.id or other.version > task.version or other.desired is TaskState.REMOVE:
            continue
        if view.status_of(other.id).state not in (TaskState.FAILED, TaskState.REJECTED) or other.spec != task.spec:
            break
        failed.append(other)
    return failed[::-1]


def schedule_stability_check(slots: SlotSet) -> None:
    """Set a timer for when all running tasks of the service will have run long enough to count as stable, so that the service
    is then reported as converged.
    """
    draft, service = slots.draft, slots.service
    if service.iteration:
        return
    stable_times = [
        at
        for slot in slots
        for task in slot.live
        if draft.status_of(task.id).state is TaskState.RUNNING and (at := stable_at(draft, service, slot, task)) > draft.now
    ]
    if stable_times:
        draft.wake(max(stable_times), stability_wakeup_key(service.id))
