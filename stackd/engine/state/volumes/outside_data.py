"""Decides where the databases and uploads go that a task keeps outside its volumes (design/volumes). Read-only.

The node reports them in `TaskStatus.outside_data`, and copies them into the replica's next task: into a volume if that task
has one for them, and otherwise only if it runs the same image. So that task must start on the same node, after the other's end.
"""

from __future__ import annotations

import posixpath
from collections.abc import Container, Iterable
from typing import NamedTuple

from msgspec.structs import replace

from stackd.base.ids import NodeId, SpecDigest, TaskId
from stackd.engine.state.model import Service, Task
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values.layers import DataFolder, is_in_any
from stackd.engine.state.view import View
from stackd.spec.stack import Mount, TaskSpec
from stackd.spec.volumes.mount_kinds import LASTING_VOLUMES, MountKind, writes_to
from stackd.spec.volumes.mount_targets import LOG_AND_CACHE_TARGETS, holds_database

NEW_FOLDER = "/srv/data"
"""The place that hints propose for data that lies among the program's files."""

_DATABASE_FOLDERS = frozenset({"data", "database", "db", "sqlite"})

_STORAGE = LASTING_VOLUMES | {MountKind.DATA_FOLDER}


class ContainerData(NamedTuple):
    """The databases and uploads in a replica's container. `task_id` is the last task that has run in it."""

    task_id: TaskId
    slot: int
    node_id: NodeId
    spec: SpecDigest
    folders: tuple[DataFolder, ...]


def mount_for(folder: DataFolder, spec: TaskSpec, earlier_targets: Container[str]) -> Mount | None:
    """Return the mount of `spec` that keeps a folder's data. `earlier_targets` are the mounts of the task that wrote the data.

    A volume over the program's own folder would hide later releases, so a database there goes to a volume that is new.
    It must be meant for the database: the program wouldn't look for it in one that was added for exports.
    """
    mounts = [mount for mount in spec.container.mounts if writes_to(mount, _STORAGE)]
    if covering := [mount for mount in mounts if is_in_any(folder.path, [mount.target])]:
        return max(covering, key=lambda mount: len(mount.target))
    if not folder.has_program or folder.has_uploads:
        return None
    added = [mount for mount in mounts if mount.target not in earlier_targets and mount.target not in LOG_AND_CACHE_TARGETS]
    for mount in added:
        if mount.target == NEW_FOLDER or holds_database(spec.container, mount.target):
            return mount
    named_for_data = [mount for mount in added if posixpath.basename(mount.target) in _DATABASE_FOLDERS]
    return named_for_data[0] if len(named_for_data) == 1 else None


def containers_with_data(view: View, service: Service) -> list[ContainerData]:
    """Return the containers whose databases or uploads the replicas of a service use now, or will when they start again."""
    found = []
    for task in view.each_task_of_service(service.id):
        folders = view.status_of(task.id).outside_data
        if folders and task.desired <= TaskState.RUNNING:
            found.append(ContainerData(task.id, task.slot, task.node_id, task.spec, folders))
    return found


def is_same_container(old: TaskSpec, new: TaskSpec) -> bool:
    """Return True if a task of `new` can run in a container that was created for `old`. Both have their tags resolved."""
    return replace(old, force=0) == replace(new, force=0)


def node_with_outside_data(view: View, tasks: Iterable[Task]) -> NodeId | None:
    """Return the node of the first of a replica's tasks that has started, if that task has such data."""
    for task in tasks:
        status = view.status_of(task.id)
        if status.outside_data:
            return task.node_id
        if status.running_at:
            break
    return None
