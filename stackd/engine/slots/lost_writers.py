"""Finds the databases that may still be writing to a file server from a node that is down (design/volumes). Read-only.

A partition looks like a dead host, and two servers corrupt one directory. So such a task never counts as stopped until its
node says so, or a user gives the node up. A file that writes `fence` has chosen another way.
"""

from __future__ import annotations

from stackd.engine.state.dirty import slot_key
from stackd.engine.state.model import Service, Task
from stackd.engine.state.task_state import TaskState, is_terminal
from stackd.engine.state.values import HOST_SHUTDOWN, Availability, NodeState
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import node_argument, reports_data
from stackd.engine.state.volumes.service_data import Data, ServiceData
from stackd.engine.state.volumes.written_directories import is_on_file_server
from stackd.spec.stack.loose_pins import DEFAULT_FENCE
from stackd.spec.volumes.mount_kinds import MountKind
from stackd.spec.volumes.mount_targets import is_database_directory


def awaits_writers(view: View, service: Service) -> bool:
    """Return True if a service has a database's directory, and its file says nothing about two tasks on it."""
    stack = view.stacks.get(service.stack)
    return stack is not None and (service.name, DEFAULT_FENCE) in stack.loose_pins and not service.settings.shares_data


def open_database(view: View, task: Task) -> Data | None:
    """Return the database's directory on a file server to which a task on a node that is down may still write, or None."""
    service, row = view.services.get(task.service_id), view.specs.get(task.spec)
    if service is None or row is None or row.spec.fence or not task.slot or not awaits_writers(view, service):
        return None
    if not _is_out_of_reach(view, task) or not _may_be_running(view, task) or _has_successor(view, task):
        return None
    for data in ServiceData.of_task(view, service, task).written:
        if is_database_directory(row.spec.container, data.mount.target) and _is_shared(view, task, data):
            return data
    return None


def describe_writer_wait(view: View, old: Task) -> str:
    """Return why the replacement of `old` waits for its `open_database`, and how to release it, or "" if it needn't wait."""
    data = open_database(view, old)
    if data is None:
        return ""
    node = node_argument(view, old.node_id)
    why = f"the previous task may still be writing to {data.name_on_node} from {node}, which is down"
    release = f"`stackd node update --availability drain {node}` or `stackd node rm {node}`"
    return f"{why}; bring {node} back, or make sure that it is off and run {release}"


def _is_out_of_reach(view: View, task: Task) -> bool:
    node, status = view.nodes.get(task.node_id), view.node_statuses.get(task.node_id)
    if node is None or status is None or status.trouble == HOST_SHUTDOWN.reason:  # a host that shuts down confirms each stop
        return False
    return status.state is NodeState.DOWN and node.availability is not Availability.DRAIN


def _may_be_running(view: View, task: Task) -> bool:
    """Return True also for a task that its node may have started since its last report, unlike one that was withdrawn."""
    status = view.status_of(task.id)
    if is_terminal(status.state) or status.lacks_image:
        return False
    if status.state >= TaskState.STARTING:
        return True
    return task.gate is None and task.desired not in (TaskState.READY, TaskState.REMOVE)


def _has_successor(view: View, task: Task) -> bool:
    """Return True if the replica has run elsewhere since, as while the task's node was drained."""
    later = (other for other in view.tasks_in_slots(task.service_id, {slot_key(task)}) if other.created_at > task.created_at)
    return any(other.node_id != task.node_id and view.status_of(other.id).running_at for other in later)


def _is_shared(view: View, task: Task, data: Data) -> bool:
    if data.kind is MountKind.REMOTE_VOLUME:
        return is_on_file_server(data.mount)
    if data.kind is not MountKind.DATA_FOLDER or ".Node" in data.mount.source or not reports_data(view, task.node_id):
        return False
    # A node reports only the folders on its own disks.
    status = view.status_of(task.id)
    if status.state < TaskState.READY:
        return not view.copies_of(data.name_on_node)
    return all(local.target != data.mount.target for local in status.data)
