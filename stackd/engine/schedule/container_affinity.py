"""Schedules a task on the node whose container has its database or uploads, and explains the options if it can't run there."""

from __future__ import annotations

import shlex
from collections.abc import Mapping, Sequence
from dataclasses import replace

import msgspec

from stackd.base.ids import TaskId
from stackd.engine.schedule.placement import PlacementFailure
from stackd.engine.schedule.volume_affinity import IN_USE, VOLUME_ELSEWHERE, is_in_use
from stackd.engine.slots.slots import is_live
from stackd.engine.slots.volumes.locations import VolumeAffinity, why_unavailable
from stackd.engine.state.model import Service, Task
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import node_argument
from stackd.engine.state.volumes.outside_data import describe_folders
from stackd.engine.state.volumes.replica_containers import AwaitedContainer, awaited_container, is_on_lost_node

_STILL_STOPPING = replace(IN_USE, message="the previous task is still stopping")


class ContainerAffinities:
    """The containers that tie a batch of tasks to their nodes. `blocked` has the tasks that can't run there in any case."""

    def __init__(self, view: View, service: Service, tasks: Sequence[Task], volumes: Mapping[TaskId, VolumeAffinity]) -> None:
        self._view = view
        self._volumes = volumes
        self._awaited: dict[TaskId, AwaitedContainer] = {}
        self.blocked: dict[TaskId, PlacementFailure] = {}
        for task in tasks:
            if (awaited := awaited_container(view, service, task)) is not None:
                self._add(task, awaited)

    def _add(self, task: Task, awaited: AwaitedContainer) -> None:
        node_id = awaited.container.node_id
        volume = self._volumes.get(task.id)
        if volume is not None and volume.copy.node_id != node_id:
            if is_on_lost_node(self._view, awaited.container):
                return  # a user or `when_lost` has already chosen the other node for this replica
            message = f"its volume {volume.copy.name} is on {node_argument(self._view, volume.copy.node_id)}"
            self.blocked[task.id] = PlacementFailure(VOLUME_ELSEWHERE, message, lacks_room=False)
        elif task.desired > TaskState.READY and is_in_use(self._view, task, node_id):
            self.blocked[task.id] = _STILL_STOPPING
        self._awaited[task.id] = awaited

    def pinned(self, task: Task) -> Task:
        awaited = self._awaited.get(task.id)
        return task if awaited is None else msgspec.structs.replace(task, node_id=awaited.container.node_id)

    def explain(self, task: Task, failure: PlacementFailure) -> PlacementFailure | None:
        """Add the data and the ways out to a task's failure. Return None unless a container ties it, and no volume does too."""
        awaited = self._awaited.get(task.id)
        if awaited is None or (task.id in self._volumes and task.id not in self.blocked):
            return None
        view = self._view
        node_id = awaited.container.node_id
        owner = "" if awaited.service.id == task.service_id else f" of {awaited.service.name}"
        subject = f"the container{owner} with {describe_folders(awaited.folders)}"
        way_out = way_without_container(view, awaited)
        if node_id not in view.nodes:
            message = f"{subject} is on a node that was removed from the cluster; {way_out}"
            return PlacementFailure(VOLUME_ELSEWHERE, message, lacks_room=False)
        node = node_argument(view, node_id)
        if failure is _STILL_STOPPING:
            return replace(failure, message=f"{subject} is on {node}, where {failure.message}")
        if away := why_unavailable(view, node_id):
            message = f"{subject} is on {node}, which {away}; bring {node} back, or {way_out}"
            return PlacementFailure(VOLUME_ELSEWHERE, message, lacks_room=False)
        return replace(failure, message=f"{subject} is on {node}: {failure.message}; {way_out}")


def way_without_container(view: View, awaited: AwaitedContainer) -> str:
    """Return the instruction that lets a waiting task start on another node."""
    service, container = awaited
    user = view.tasks.get(container.task_id)
    if user is not None and is_live(user):  # a container in use can't be abandoned
        paths = ", ".join(folder.path for folder in awaited.folders)
        return f"if the data may be lost, add {paths} to `x-stackd.volumes.disposable`"
    # With its path, the name can't be that of a volume, which is often called like its service.
    arguments = shlex.quote(f"{service.name}:{awaited.folders[0].path}")
    if service.settings.replicas > 1 and container.node_id in view.nodes:
        arguments += f" --node {node_argument(view, container.node_id)}"
    return f"start without the data: `stackd volume abandon {arguments}`"
