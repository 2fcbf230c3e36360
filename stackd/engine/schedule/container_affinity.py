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
from stackd.engine.state.model.containers import ReplicaContainer
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import node_argument
from stackd.engine.state.volumes.outside_data import data_in, describe_folders
from stackd.engine.state.volumes.replica_containers import awaited_container, is_on_lost_node

_STILL_STOPPING = replace(IN_USE, message="the previous task is still stopping")


class ContainerAffinities:
    """The containers that tie a batch of tasks to their nodes. `blocked` has the tasks that can't run there in any case."""

    def __init__(self, view: View, service: Service, tasks: Sequence[Task], volumes: Mapping[TaskId, VolumeAffinity]) -> None:
        self._view = view
        self._service = service
        self._volumes = volumes
        self._containers: dict[TaskId, ReplicaContainer] = {}
        self.blocked: dict[TaskId, PlacementFailure] = {}
        for task in tasks:
            self._add(task)

    def _add(self, task: Task) -> None:
        container = awaited_container(self._view, self._service, task)
        if container is None:
            return
        volume = self._volumes.get(task.id)
        if volume is not None and volume.copy.node_id != container.node_id:
            if is_on_lost_node(self._view, container):
                return  # a user or `when_lost` has already chosen the other node for this replica
            message = f"its volume {volume.copy.name} is on {node_argument(self._view, volume.copy.node_id)}"
            self.blocked[task.id] = PlacementFailure(VOLUME_ELSEWHERE, message, lacks_room=False)
        elif task.desired > TaskState.READY and is_in_use(self._view, task, container.node_id):
            self.blocked[task.id] = _STILL_STOPPING
        self._containers[task.id] = container

    def pinned(self, task: Task) -> Task:
        container = self._containers.get(task.id)
        return task if container is None else msgspec.structs.replace(task, node_id=container.node_id)

    def explain(self, task: Task, failure: PlacementFailure) -> PlacementFailure | None:
        """Add the data and the ways out to a task's failure. Return None unless a container ties it, and no volume does too."""
        container = self._containers.get(task.id)
        if container is None or (task.id in self._volumes and task.id not in self.blocked):
            return None
        view = self._view
        data = describe_folders(data_in(container, self._service))
        way_out = self._way_out(container)
        if container.node_id not in view.nodes:
            message = f"the container with {data} is on a node that was removed from the cluster; {way_out}"
            return PlacementFailure(VOLUME_ELSEWHERE, message, lacks_room=False)
        node = node_argument(view, container.node_id)
        where = f"the container with {data} is on {node}"
        if failure is _STILL_STOPPING:
            return replace(failure, message=f"{where}, where {failure.message}")
        if away := why_unavailable(view, container.node_id):
            message = f"{where}, which {away}; bring {node} back, or {way_out}"
            return PlacementFailure(VOLUME_ELSEWHERE, message, lacks_room=False)
        return replace(failure, message=f"{where}: {failure.message}; {way_out}")

    def _way_out(self, container: ReplicaContainer) -> str:
        user = self._view.tasks.get(container.task_id)
        if user is not None and is_live(user):  # a container in use can't be abandoned
            paths = ", ".join(folder.path for folder in data_in(container, self._service))
            return f"if the data may be lost, set `x-stackd: {{volumes: {{disposable: [{paths}]}}}}`"
        # With its path, the name can't be that of a volume, which is often called like its service.
        arguments = shlex.quote(f"{self._service.name}:{data_in(container, self._service)[0].path}")
        if self._service.settings.replicas > 1 and container.node_id in self._view.nodes:
            arguments += f" --node {node_argument(self._view, container.node_id)}"
        return f"start without the data: `stackd volume abandon {arguments}`"
