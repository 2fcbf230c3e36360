"""Records the host folders and anonymous volumes that a node has found for a task, from the moment the task starts."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from stackd.engine.slots.slots import is_live, spec_of
from stackd.engine.slots.started_tasks import has_run
from stackd.engine.slots.volumes.locations import hold_volumes, release_copy
from stackd.engine.state.dirty import slot_key
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Service, Task
from stackd.engine.state.status import TaskStatus, Volume
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values.data_identity import DataMount
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import copy_on, reports_data
from stackd.engine.state.volumes.persistent_volumes import is_folder, kept_volume_name, writable_folders
from stackd.engine.state.volumes.task_data import holder_of
from stackd.spec.volumes.mount_kinds import MountKind, mount_kind


def record_reported_data(draft: Draft, task: Task, before: TaskStatus) -> None:
    """Give a replica the data on the node where its task has just started, or where an upgraded node has found it running.

    `before` is the task's previous status. A late report about a task that was replaced elsewhere changes nothing.
    """
    status, service = draft.status_of(task.id), draft.services.get(task.service_id)
    if service is not None and status.new_volumes != before.new_volumes:
        _mark_empty_externals(draft, service, task)
    if not has_run(status) or (has_run(before) and before.data == status.data):
        return
    if service is None or service.one_off is not None or task.is_canary or (row := draft.specs.get(task.spec)) is None:
        return
    folders = writable_folders(row.spec) if task.slot else {}
    if not (folders or status.data) or not reports_data(draft, task.node_id) or _has_moved_on(draft, task):
        return
    for mount in status.data:
        if mount.name in (*folders, kept_volume_name(service.id, service.name, task.slot, mount.target)):
            _hold(draft, service, task, mount)
    for path in sorted(folders.keys() - {mount.name for mount in status.data}):
        if (copy := copy_on(draft, path, task.node_id)).since and task.created_at > copy.since:
            draft.delete(Volume, copy.key)  # the folder is now on a file server


def _mark_empty_externals(draft: Draft, service: Service, task: Task) -> None:
    stack = draft.stacks.get(service.stack)
    for name in draft.status_of(task.id).new_volumes:
        if stack is not None and name in stack.external_volumes and (copy := copy_on(draft, name, task.node_id)).holders:
            draft.put(replace(copy, started_empty=True))
            draft.event("volume.created", name, f"the external volume was missing on {copy.hostname}", stack=stack.name)


def _has_moved_on(view: View, task: Task) -> bool:
    """Return True if a later task of the replica has started on another node."""
    others = (one for one in view.tasks_in_slots(task.service_id, {slot_key(task)}) if one.node_id != task.node_id)
    return any(one.created_at > task.created_at and not one.is_canary and has_run(view.status_of(one.id)) for one in others)


def _hold(draft: Draft, service: Service, task: Task, mount: DataMount) -> None:
    holder, copies = holder_of(service, task), draft.copies_of(mount.name)
    if not is_live(task) and any(holder in (*copy.holders, copy.abandoned_by) for copy in copies):
        return  # a user may have chosen other data since
    for copy in copies:
        if task.slot and holder in copy.holders and copy.node_id != task.node_id:
            release_copy(draft, replace(copy, abandoned_by=holder), holder)
    hold_volumes(draft, service, task, (mount.name,))
    if not is_folder(mount.name):
        draft.put(replace(copy_on(draft, mount.name, task.node_id), target=mount.target))


def shared_folders(view: View, services: Iterable[Service]) -> set[str]:
    """Return the writable bind mounts of services in which their nodes have found no directory of their own disks."""
    return {
        path
        for service in services
        if (row := view.specs.get(service.spec)) is not None and writable_folders(row.spec)
        for task in view.each_task_of_service(service.id)
        if task.slot and task.spec in view.specs
        if (status := view.status_of(task.id)).state is TaskState.RUNNING and reports_data(view, task.node_id)
        for path in writable_folders(spec_of(view, task.spec)).keys() - {mount.name for mount in status.data}
    }


def assumed_data(view: View, task: Task, shared: set[str]) -> tuple[DataMount, ...]:
    """Predict a node's report about a new task: all folders but the `shared` ones, and the anonymous volumes in its spec."""
    service, spec = view.services.get(task.service_id), spec_of(view, task.spec)
    if service is None or not task.slot:
        return ()
    found = {path: mount for path, mount in writable_folders(spec).items() if path not in shared}
    for mount in spec.container.mounts if spec.lifecycle else ():
        if mount_kind(mount) is MountKind.ANONYMOUS_VOLUME:
            found[kept_volume_name(service.id, service.name, task.slot, mount.target)] = mount
    return tuple(DataMount(name=name, target=mount.target) for name, mount in found.items())
