"""Decides which of its replica's containers a task gets (design/volumes). Read-only.

A restart starts the same container again, as Compose does. Nothing is copied into a container: its data only goes into a
volume that a release adds. Either way the task must run on the container's node, after the previous task has ended.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from stackd.base.records import encode
from stackd.engine.state.dirty import SlotKey, slot_key
from stackd.engine.state.model import Service, Task
from stackd.engine.state.model.containers import ReplicaContainer
from stackd.engine.state.rollbacks import is_restored
from stackd.engine.state.values import HOST_SHUTDOWN, NodeState
from stackd.engine.state.values.layers import DataFolder
from stackd.engine.state.view import View
from stackd.engine.state.volumes.layers import is_single, layer_owner
from stackd.engine.state.volumes.outside_data import containers_of, data_in, follows_swarm, is_same_container, mount_for
from stackd.spec.stack import Lifecycle, TaskSpec, WhenLost
from stackd.spec.syntax.shorthand import tagged_name

_TASK_TEMPLATES = (b".Task.ID", b".Task.Name")
"""The template fields whose values a container would keep from its first task."""


class AwaitedContainer(NamedTuple):
    """A container with data. `service` is the waiting task's own, or one that shares that task's network namespace."""

    service: Service
    container: ReplicaContainer

    @property
    def folders(self) -> tuple[DataFolder, ...]:
        return data_in(self.container, self.service)


def keeps_container(view: View, service: Service, spec: TaskSpec) -> bool:
    """Return True if a restart keeps a service's container even if that has no data."""
    if follows_swarm(service) or not layer_owner(view, service):
        return False
    # Docker can't give a container another network namespace, so one that shares this service's needs its container too.
    if any(_needs_container(view, sharer, own) for sharer, own in _network_sharers(view, service)):
        return True
    return _expects_same_container(view, service, spec)


def _expects_same_container(view: View, service: Service, spec: TaskSpec) -> bool:
    has_restart = service.settings.has_compose_restart and is_single(view, service)
    if not has_restart and spec.lifecycle is not Lifecycle.COMPOSE:
        return False
    encoded = encode(spec)
    return not any(template in encoded for template in _TASK_TEMPLATES)


def _needs_container(view: View, service: Service, spec: TaskSpec) -> bool:
    if layer_owner(view, service) and _expects_same_container(view, service, spec):
        return True
    records = view.containers_of_service(service.id)
    return any(container.folders for record in records for container in record.containers)


def _network_sharers(view: View, service: Service) -> Iterator[tuple[Service, TaskSpec]]:
    for dependent in view.dependents_of(service):
        row = view.specs.get(dependent.spec)
        if row is not None and network_owner(view, dependent, row.spec) is service:
            yield dependent, row.spec


def network_owner(view: View, service: Service, spec: TaskSpec) -> Service | None:
    """Return the service in whose network namespace the tasks of `spec` run."""
    if not spec.network_of:
        return None
    return view.service_named(view.full_service_name(service.stack, spec.network_of))


def has_definition(view: View, container: ReplicaContainer, spec: TaskSpec) -> bool:
    """Return True if a task of `spec` can run in a container."""
    row = view.specs.get(container.spec)
    return row is not None and is_same_container(row.spec, spec)


def container_to_restart(view: View, service: Service, spec: TaskSpec, key: SlotKey) -> ReplicaContainer | None:
    """Return the container in which a replica's next task of `spec` runs, unless that task starts beside the present one."""
    for container in _best_first(view, service, key):
        if has_definition(view, container, spec) and not _yields_to_push(view, service, container, spec):
            return container
    return None


def _yields_to_push(view: View, service: Service, container: ReplicaContainer, spec: TaskSpec) -> bool:
    """Return True if a forced update is to run an image that was pushed again under the same tag. No spec shows that."""
    row = view.specs.get(container.spec)
    if row is None or row.spec.force == spec.force or data_in(container, service):
        return False
    pushed = view.cluster.images if view.cluster is not None else ()
    name = tagged_name(spec.container.image)
    return any(tagged_name(image.name) == name and container.created_at < image.pushed_at for image in pushed)


def container_to_copy(view: View, service: Service, spec: TaskSpec, key: SlotKey) -> ReplicaContainer | None:
    """Return the container with data for which a release to `spec` adds a mount. A return to an earlier version adds none."""
    for container in _best_first(view, service, key):
        row = view.specs.get(container.spec)
        if row is None or is_same_container(row.spec, spec):
            continue
        targets = {mount.target for mount in row.spec.container.mounts}
        if any(mount_for(folder, spec, targets) for folder in data_in(container, service)):
            return container if _is_release(view, service, spec) else None
    return None


def _is_release(view: View, service: Service, spec: TaskSpec) -> bool:
    wanted = view.specs.get(service.spec)
    return wanted is not None and is_same_container(wanted.spec, spec) and not is_restored(view, service)


def _best_first(view: View, service: Service, key: SlotKey) -> list[ReplicaContainer]:
    """Return a replica's current containers. One that a failed attempt has left comes after the one that has served."""
    current = [container for container in containers_of(view, service, key) if not container.is_earlier]
    current.sort(key=lambda container: (bool(container.folders), container.was_ready, container.task_version), reverse=True)
    return current


def container_with_data(view: View, service: Service, task: Task) -> ReplicaContainer | None:
    """Return the container whose data a task uses or is to get."""
    row = view.specs.get(task.spec)
    if row is None or task.is_canary:
        return None
    return _container_with_data(view, service, row.spec, slot_key(task))


def _container_with_data(view: View, service: Service, spec: TaskSpec, key: SlotKey) -> ReplicaContainer | None:
    if (source := container_to_copy(view, service, spec, key)) is not None:
        return source
    own = container_to_restart(view, service, spec, key)
    return own if own is not None and data_in(own, service) else None


def awaited_container(view: View, service: Service, task: Task) -> AwaitedContainer | None:
    """Return the container with data without which a task must not start, so that it waits for that container's node."""
    row = view.specs.get(task.spec)
    if row is None or task.is_canary or not task.slot:
        return None
    return _awaited(view, service, row.spec, slot_key(task)) or awaited_by_sharer(view, service)


def awaited_by_sharer(view: View, service: Service) -> AwaitedContainer | None:
    """Return a container with data that can only start in the network namespace of a service's one replica."""
    if service.settings.replicas != 1:
        return None
    for sharer, spec in _network_sharers(view, service):
        for record in view.containers_of_service(sharer.id):
            if (awaited := _awaited(view, sharer, spec, record.slot_key)) is not None:
                return awaited
    return None


def _awaited(view: View, service: Service, spec: TaskSpec, key: SlotKey) -> AwaitedContainer | None:
    container = _container_with_data(view, service, spec, key)
    if container is None:
        return None
    may_start_empty = service.settings.when_lost is WhenLost.EMPTY
    if is_on_lost_node(view, container):
        # One of several replicas has only a part of the uploads, and the service needs its capacity.
        waits = is_single(view, service) and not may_start_empty
    else:
        waits = not may_start_empty or not has_definition(view, container, spec)
    return AwaitedContainer(service, container) if waits else None


def is_on_lost_node(view: View, container: ReplicaContainer) -> bool:
    """Return True if a container's node was removed, or is down without having announced a reboot."""
    status = view.node_statuses.get(container.node_id)
    return status is None or (status.state is NodeState.DOWN and status.trouble != HOST_SHUTDOWN.reason)
