"""Finds the tasks that must hold still while a copy of some data is backed up, restored or moved."""

from __future__ import annotations

from collections.abc import Collection
from typing import NamedTuple

from stackd.base.ids import NodeId
from stackd.engine.slots.slots import is_live
from stackd.engine.state.model import Service, Task
from stackd.engine.state.task_state import is_terminal
from stackd.engine.state.view import View
from stackd.engine.state.volumes.backup_folders import reaches_folder
from stackd.engine.state.volumes.task_data import data_of_task
from stackd.spec.stack import TaskSpec


class DataUser(NamedTuple):
    task: Task
    service: Service
    spec: TaskSpec


def find_data_users(
    view: View, node_id: NodeId, names: Collection[str], stacks: Collection[str] | None = None
) -> list[DataUser]:
    """Return a node's live tasks that can reach any of the volumes or host folders, only from `stacks` if that is given."""
    users = []
    for task in filter(is_live, view.tasks_of_node(node_id)):
        service = view.services.get(task.service_id)
        row = view.specs.get(task.spec)
        if service is None or row is None or is_terminal(view.status_of(task.id).state):
            continue
        if stacks is not None and service.stack not in stacks:
            continue
        mounted = data_of_task(view, task)
        if any(name in mounted or reaches_folder(row.spec, name) for name in names):
            users.append(DataUser(task, service, row.spec))
    return users
