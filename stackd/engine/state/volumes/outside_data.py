"""Finds the databases and uploads that replicas keep outside their volumes (design/volumes). Read-only.

Nodes report them in `TaskStatus.outside_data`, and `slots.volumes.container_records` stores them with their containers.
"""

from __future__ import annotations

from collections.abc import Container, Iterable
from typing import NamedTuple

from msgspec.structs import replace

from stackd.base.ids import NodeId, SpecDigest, TaskId
from stackd.engine.state.dirty import SlotKey, slot_key
from stackd.engine.state.model import Service, Task
from stackd.engine.state.model.containers import ReplicaContainer, ReplicaContainers, replica_key
from stackd.engine.state.nodes.constraints import matches
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values.layers import DataFolder, is_in_any, without_disposable
from stackd.engine.state.view import View
from stackd.spec.stack import Mount, RestartPolicy, TaskSpec
from stackd.spec.stack.digest import without_placement
from stackd.spec.stack.image_pin import NO_PIN, pin_of, with_pin
from stackd.spec.volumes.mount_kinds import LASTING_VOLUMES, MountKind, writes_to
from stackd.spec.volumes.mount_targets import LOG_AND_CACHE_TARGETS, holds_database

NEW_FOLDER = "/srv/data"
"""The place that hints propose for data that lies among the program's files."""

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
    The file must say that it is meant for the database. A name such as /data doesn't: it may have been added for exports.
    """
    mounts = [mount for mount in spec.container.mounts if writes_to(mount, _STORAGE)]
    if covering := [mount for mount in mounts if is_in_any(folder.path, [mount.target])]:
        return max(covering, key=lambda mount: len(mount.target))
    if not folder.has_program or folder.has_uploads:
        return None
    for mount in added_storage(spec, earlier_targets):
        if mount.target == NEW_FOLDER or holds_database(spec.container, mount.target):
            return mount
    return None


def added_storage(spec: TaskSpec, earlier_targets: Container[str]) -> list[Mount]:
    """Return the new mounts of `spec` that could take a database."""
    return [
        mount
        for mount in spec.container.mounts
        if writes_to(mount, _STORAGE) and mount.target not in earlier_targets and mount.target not in LOG_AND_CACHE_TARGETS
    ]


def containers_with_data(view: View, service: Service) -> list[ContainerData]:
    """Return the containers whose databases or uploads the replicas of a service use now, or will when they start again."""
    found: list[ContainerData] = []
    for number, node_id in replicas_with_containers(view, service):
        if node_id and not _is_meant_for(view, service, node_id):
            continue
        for container in containers_of(view, service, (number, node_id)):
            folders = data_in(container, service)
            if folders and not container.is_earlier:
                found.append(ContainerData(container.task_id, number, container.node_id, container.spec, folders))
    return found


def replicas_with_containers(view: View, service: Service) -> list[SlotKey]:
    """Return the slots of a service for which `containers_of` may find any."""
    if view.supports(ReplicaContainers.needs_level):
        return sorted(record.slot_key for record in view.containers_of_service(service.id))
    return sorted({slot_key(task) for task in view.each_task_of_service(service.id) if view.status_of(task.id).outside_data})


def _is_meant_for(view: View, service: Service, node_id: NodeId) -> bool:
    """Return True if a global service has a replica on a node, or will have one when the node is available."""
    node = view.nodes.get(node_id)
    status = view.node_statuses.get(node_id)
    row = view.specs.get(service.spec)
    if node is None or status is None or row is None:
        return False
    return matches(row.spec.placement.constraints, node, status)


def containers_of(view: View, service: Service, key: SlotKey) -> tuple[ReplicaContainer, ...]:
    """Return the containers that a replica may start again, oldest first."""
    if not view.supports(ReplicaContainers.needs_level):
        return _unrecorded_containers(view, service, key)
    record = view.replica_containers.get(replica_key(service.id, key))
    return () if record is None else record.containers


def _unrecorded_containers(view: View, service: Service, key: SlotKey) -> tuple[ReplicaContainer, ...]:
    """Return the container of a replica's last task that has data, while a manager of 2.0 keeps it from being stored."""
    tasks = view.tasks_in_slots(service.id, {key})
    for task in sorted(tasks, key=lambda task: (task.desired <= TaskState.RUNNING, task.version), reverse=True):
        status = view.status_of(task.id)
        if status.outside_data and not follows_swarm(service):
            return (replace(container_of(task), folders=status.outside_data),)
        if status.running_at:
            break
    return ()


def container_of(task: Task) -> ReplicaContainer:
    """Return the record of a task's container, without a finding."""
    return ReplicaContainer(
        task_id=task.id, task_version=task.version, node_id=task.node_id, spec=task.spec, created_at=task.created_at
    )


def data_in(container: ReplicaContainer, service: Service) -> tuple[DataFolder, ...]:
    """Return a container's data that isn't disposable. Its node applies a new setting only while a task runs in it."""
    return without_disposable(container.folders, service.settings.disposable_paths)


def follows_swarm(service: Service) -> bool:
    """Return True if a service was created through Docker's API, so that each task gets a new container on any node.

    That ends once a stack file defines it.
    """
    return not service.revision


def is_same_container(old: TaskSpec, new: TaskSpec) -> bool:
    """Return True if a task of `new` can run in a container that was created for `old`. Both have their tags resolved."""
    if old is new:
        return True
    return pin_of(old).difference(pin_of(new)) is None and _container_settings(old) == _container_settings(new)


def _container_settings(spec: TaskSpec) -> TaskSpec:
    """Leave out the image's build, and what only says where and when a task starts."""
    return replace(without_placement(with_pin(spec, NO_PIN)), force=0, restart=RestartPolicy())


def describe_folders(folders: Iterable[DataFolder]) -> str:
    """Name data for a message, such as "the database /app/shop.db and the uploads in /app/media"."""
    names: list[str] = []
    for folder in folders:
        names += (f"the database {path}" for path in folder.databases)
        if folder.has_database and not folder.databases:
            names.append(f"the database in {folder.path}")
        if folder.has_uploads or not folder.has_database:
            names.append(f"the uploads in {folder.path}")
    return " and ".join(dict.fromkeys(names))
