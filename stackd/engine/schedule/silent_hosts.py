"""Holds back the new tasks that would turn a stopped or hung daemon into an outage (`slots.nodes.silent_peers`)."""

from __future__ import annotations

from stackd.base.ids import TaskId
from stackd.engine.schedule.placement import PlacementFailure
from stackd.engine.slots.nodes.silent_peers import failover_wait, release_wait
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Service, Task
from stackd.engine.state.services.task_waits import DAEMON_SILENT


def blocked_by_silent_hosts(draft: Draft, service: Service, tasks: list[Task]) -> dict[TaskId, PlacementFailure]:
    """Return those of a service's pending tasks that must wait for a daemon, each with the reason."""
    stranded = {task.slot: task for task in draft.stranded_tasks(service.id) if task.slot}
    blocked = {}
    for task in tasks:
        old = stranded.get(task.slot)
        if why := (failover_wait(draft, old) if old is not None else "") or release_wait(draft, service, task):
            blocked[task.id] = PlacementFailure(DAEMON_SILENT, why, lacks_room=False)
    return blocked
