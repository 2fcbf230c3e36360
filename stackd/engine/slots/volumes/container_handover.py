"""Names the container that a new task takes over, or copies its data from (design/volumes). Read-only.

Only the leader can: a node doesn't know whether the replica has run elsewhere in the meantime.
"""

from __future__ import annotations

from stackd.base.ids import NodeId, TaskId
from stackd.engine.slots.replacement_order import task_starts_first
from stackd.engine.slots.slots import is_live, spec_of
from stackd.engine.slots.started_tasks import has_run
from stackd.engine.slots.volumes.hostnames import predates_restored_name
from stackd.engine.state.dirty import slot_key
from stackd.engine.state.model import Service, Task
from stackd.engine.state.model.containers import ReplicaContainer, ReplicaContainers
from stackd.engine.state.task_state import TaskState, is_terminal
from stackd.engine.state.view import View
from stackd.engine.state.volumes.replica_containers import (
    awaited_container,
    container_to_copy,
    container_to_restart,
    has_definition,
)
from stackd.engine.state.volumes.task_data import pinning_data

_NO_TASK = TaskId("")


def container_for(view: View, service: Service, task: Task) -> ReplicaContainer | None:
    """Return the container that a new task would take over, if it were on that container's node."""
    if task.is_canary:
        return None
    container = container_to_restart(view, service, spec_of(view, task.spec), slot_key(task))
    if container is None or _starts_beside(view, service, task, container):
        return None
    if not container.folders and predates_restored_name(view, service, slot_key(task), container.task_version):
        return None
    return container


def _starts_beside(view: View, service: Service, task: Task, container: ReplicaContainer) -> bool:
    """Return True if a container stays in use until `task` is ready, so that waiting for it would never end."""
    # The task that it replaces may have yet to take the container over.
    users = filter(None, map(view.tasks.get, (container.task_id, task.replaces)))
    if not any(is_live(user) and has_definition(view, container, spec_of(view, user.spec)) for user in users):
        return False
    return task.desired > TaskState.READY or task_starts_first(task, service, view.rollouts.get(service.id))


def predecessor_of(view: View, task: Task) -> TaskId | None:
    """Return the value of `Assignment.predecessor`."""
    if not view.supports(ReplicaContainers.needs_level):
        return None
    service = view.services.get(task.service_id)
    status = view.status_of(task.id)
    has_container = bool(status.container_from) or has_run(status)
    if service is None or has_container or is_terminal(status.state) or not is_live(task):
        return status.container_from
    container = container_for(view, service, task)
    if container is None or container.node_id != task.node_id:
        return _NO_TASK
    return container.task_id


def copy_source_of(view: View, task: Task) -> TaskId:
    """Return the value of `Assignment.copies_from`."""
    service = view.services.get(task.service_id)
    if service is None or task.is_canary or not is_live(task) or view.status_of(task.id).state >= TaskState.RUNNING:
        return _NO_TASK
    source = container_to_copy(view, service, spec_of(view, task.spec), slot_key(task))
    if source is None or source.node_id != task.node_id or _starts_beside(view, service, task, source):
        return _NO_TASK
    return source.task_id


def held_containers(view: View, node_id: NodeId) -> tuple[TaskId, ...] | None:
    """Return the tasks whose containers a node must not delete, or None if the cluster has no records of them yet."""
    if not view.supports(ReplicaContainers.needs_level):
        return None
    containers = (container for record in view.containers_on(node_id) for container in record.containers)
    return tuple(sorted(container.task_id for container in containers if container.node_id == node_id))


def is_away_from_data(view: View, service: Service, task: Task) -> bool:
    """Return True if a task that isn't ready yet is on another node than the container whose data it needs."""
    if not task.node_id or view.status_of(task.id).state >= TaskState.RUNNING:
        return False
    awaited = awaited_container(view, service, task)
    if awaited is None or awaited.container.node_id == task.node_id:
        return False
    return not _has_volumes_there(view, service, task)


def _has_volumes_there(view: View, service: Service, task: Task) -> bool:
    """Return True if a task has followed its volumes, as after their restore while the container's node was lost."""
    names = pinning_data(view, service, spec_of(view, task.spec), task.slot)
    return any(copy.since and copy.holders and copy.node_id == task.node_id for name in names for copy in view.copies_of(name))
