"""Holds back a database that would start on the data directory of another replica, or of its own lost predecessor."""

from __future__ import annotations

from collections.abc import Sequence

from stackd.base.ids import NodeId, TaskId
from stackd.engine.schedule.placement import PlacementFailure, Placements
from stackd.engine.slots.lost_writers import awaits_writers, describe_writer_wait
from stackd.engine.slots.slots import is_live, spec_of
from stackd.engine.slots.volumes.locations import was_placed
from stackd.engine.slots.volumes.reported_data import shared_folders
from stackd.engine.state.model import Service, Task
from stackd.engine.state.services.task_waits import WRITER_LOST
from stackd.engine.state.view import View
from stackd.engine.state.volumes.task_data import holder_of
from stackd.engine.state.volumes.written_directories import SHARING_HINT, Directory, written_directories
from stackd.spec.stack import ServiceMode, TaskSpec
from stackd.spec.volumes.mount_targets import is_database_directory

VOLUME_SHARED = "schedule.volume_shared"


def blocked_by_lost_writers(view: View, service: Service, tasks: Sequence[Task]) -> dict[TaskId, PlacementFailure]:
    """Return the tasks whose predecessor may still be writing. They get no node, so that it is adopted if its node returns."""
    if not awaits_writers(view, service):
        return {}
    waits = {old.slot: why for old in view.each_task_of_service(service.id) if (why := describe_writer_wait(view, old))}
    if waits and service.settings.replicas == 1:  # scaling to 0 and back may have changed the slot
        waits = {task.slot: min(waits.values()) for task in tasks}
    return {task.id: PlacementFailure(WRITER_LOST, waits[task.slot], lacks_room=False) for task in tasks if task.slot in waits}


def hold_second_databases(view: View, service: Service, spec: TaskSpec, tasks: Sequence[Task], placements: Placements) -> None:
    """Take back the placements of such replicas. One that has run before never waits, nor does another service."""
    settings = service.settings
    if settings.mode is not ServiceMode.REPLICATED or settings.replicas < 2 or settings.shares_data:
        return
    if not any(is_database_directory(spec.container, mount.target) for mount in spec.container.mounts):
        return
    on_file_server = shared_folders(view, [service])

    def directories(task: Task, node_id: NodeId) -> list[Directory]:
        own = spec_of(view, task.spec)
        written = written_directories(service, own, node_id)
        found = (directory for directory, mount in written if is_database_directory(own.container, mount.target))
        return [one._replace(node_id=NodeId("")) if one.name in on_file_server else one for one in found]

    def is_new(task: Task) -> bool:
        copies = (copy for one in directories(task, task.node_id) for copy in view.copies_of(one.name))
        return not was_placed(view, task) and not any(holder_of(service, task) in copy.holders for copy in copies)

    present = (task for task in view.each_task_of_service(service.id) if task.node_id and is_live(task))
    writers = {one: task.slot for task in present for one in directories(task, task.node_id)}
    for task in sorted((one for one in tasks if one.id in placements.assigned), key=lambda one: (is_new(one), one.slot)):
        wanted = directories(task, placements.assigned[task.id])
        if (taken := next((one for one in wanted if one in writers), None)) is None or not is_new(task):
            writers |= dict.fromkeys(wanted, task.slot)
            continue
        why = f"waiting, because it would be a second database on the {taken} of {service.name}.{writers[taken]}"
        message = f"{why}; lower `replicas`, or put {{{{.Task.Slot}}}} in that name; {SHARING_HINT}"
        placements.unplaced[task.id] = PlacementFailure(VOLUME_SHARED, message, lacks_room=False)
        del placements.assigned[task.id]
