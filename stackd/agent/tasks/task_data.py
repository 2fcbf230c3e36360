"""Finds out which data one task has on this node, and adds that to its status (`engine.state.volumes.task_data`)."""

from __future__ import annotations

import posixpath
from pathlib import PurePosixPath

from msgspec.structs import replace

from stackd.agent.executor.base import Controller, VolumeBackend
from stackd.agent.executor.host_folders import FolderKind
from stackd.agent.tasks.progress import TaskProgress
from stackd.agent.tasks.volume_inventory import VolumeInventory
from stackd.api.agent.messages import Assignment
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values.data_identity import DataMount
from stackd.engine.state.volumes.persistent_volumes import kept_volume_name, persistent_volumes, writable_folders
from stackd.engine.state.volumes.slot_volumes import with_slot
from stackd.spec.stack import TaskSpec


def with_new_folders(spec: TaskSpec, assignment: Assignment) -> TaskSpec:
    """Return the spec with `create_host_path` for the task's new folders. Executors check the allowlist before they obey it."""
    if not assignment.new_folders:
        return spec
    mounts = tuple(
        replace(mount, create_host_path=True) if mount.source in assignment.new_folders else mount
        for mount in spec.container.mounts
    )
    return replace(spec, container=replace(spec.container, mounts=mounts))


def volume_names(assignment: Assignment, spec: TaskSpec) -> tuple[str, ...]:
    return tuple(with_slot(name, assignment.service, assignment.slot) for name in persistent_volumes(spec))


def data_names(assignment: Assignment, spec: TaskSpec, status: TaskStatus) -> tuple[str, ...]:
    """Return the names of the volumes that a task mounts, and of the host folders that it writes to."""
    return tuple(dict.fromkeys((*volume_names(assignment, spec), *writable_folders(spec), *(one.name for one in status.data))))


def may_get_volume(task: TaskProgress, name: str) -> bool:
    """Return True for a kept anonymous volume of an unprepared task's replica. Only its image can tell whether it mounts it."""
    replica = f"{task.assignment.service}.{task.assignment.slot}"
    return task.status.state < TaskState.READY and name.rpartition(".")[0] == replica


async def check_data(task: TaskProgress, inventory: VolumeInventory) -> None:
    """Raise TaskFault unless the task's data is what the cluster has recorded. Report the volumes that it will create."""
    # Creating a folder creates its parents, and an empty one would pass for another task's missing data.
    parents = (str(parent) for path in writable_folders(task.spec) for parent in PurePosixPath(path).parents)
    await inventory.check((*data_names(task.assignment, task.spec, task.status), *parents))
    if task.status.state is TaskState.PREPARING and (new := await inventory.absent(volume_names(task.assignment, task.spec))):
        task.amend(replace(task.status, new_volumes=new))


async def find_data(task: TaskProgress, controller: Controller, volumes: VolumeBackend) -> None:
    """Report the local host folders and the kept anonymous volumes of a task that exists on the host. Raises TaskFault."""
    assignment = task.assignment
    found = list(task.status.data)
    spec = with_new_folders(task.spec, assignment)
    for path, mount in writable_folders(spec).items() if assignment.slot and not found else ():
        fixed, is_template, _ = path.partition("{{")
        folder = await volumes.find_folder(posixpath.dirname(fixed) if is_template else path)
        if folder.kind is FolderKind.LOCAL or (folder.kind is FolderKind.ABSENT and mount.create_host_path):
            found.append(DataMount(name=path, target=mount.target))
    for target in await controller.volume_targets():
        name = kept_volume_name(assignment.service_id, assignment.service, assignment.slot, target)
        found.append(DataMount(name=name, target=target))
    task.amend(replace(task.status, data=tuple(dict.fromkeys(found))))
