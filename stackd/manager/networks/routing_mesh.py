"""Which published ports each node answers for the whole cluster, and where their tasks are. Synchronous and without I/O.

A port that is published on one address of the hosts, or in `host` mode, belongs to the nodes of its tasks.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator

from stackd.api.agent.messages import LEADS_PORTS_ON
from stackd.base.ids import NodeId, ServiceId, TaskId
from stackd.engine.state.model import Task
from stackd.engine.state.status import Endpoint, NodeStatus, TaskStatus
from stackd.engine.state.store import Changes
from stackd.engine.state.taskstate import TaskState
from stackd.engine.state.view import View
from stackd.manager.networks.endpoints import address_of, is_down
from stackd.net.routing_mesh.desired_state import Entrance, NodeEntrances, Share
from stackd.spec.stack import PublishMode

Door = tuple[str, int]
"""A published port: ("tcp", 8080)."""

ALL: Door = ("", 0)
"""Stands for every port, since hosts have come or gone."""

_ANY_ADDRESS = ("", "0.0.0.0")


class Entrances:
    """The ports of the cluster, with the running tasks behind each."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._hosts: dict[NodeId, str] = {}
        self._down: set[NodeId] = set()
        """They get no connections, but may send some: perhaps they are only cut off from the managers."""
        self._doors: dict[TaskId, frozenset[Door]] = {}
        self._tasks: dict[Door, dict[TaskId, str]] = {}
        self._services: dict[Door, str] = {}
        for status in view.node_statuses.values():
            self._look_at_node(status.id)

    def notice(self, changes: Changes) -> set[Door]:
        """An entry was applied: the ports that lead elsewhere now."""
        changed: set[Door] = set()
        tasks: dict[TaskId, None] = {}
        for row in changes.puts:
            match row:
                case Task() | TaskStatus():
                    tasks[row.id] = None
                case Endpoint() if row.ports:
                    tasks.update((task.id, None) for task in self._view.tasks_of_service(ServiceId(row.service_id)))
                case NodeStatus():
                    changed |= self._look_at_node(row.id)
                case _:
                    pass
        for table, key in changes.deletes:
            if table == "tasks":
                tasks[TaskId(key)] = None
            elif table == "node_statuses":
                changed |= self._look_at_node(NodeId(key))
        for task_id in tasks:
            changed |= self._look_at_task(task_id)
        return changed

    def told(self, node_id: NodeId, doors: Iterable[Door] = (ALL,)) -> NodeEntrances:
        """What a node is told of these ports."""
        wanted = set(doors)
        complete = ALL in wanted
        return NodeEntrances(
            here=self._hosts.get(node_id, ""),
            hosts=tuple(sorted(self._hosts.values())),
            complete=complete,
            entrances=tuple(map(self._entrance, sorted(self._tasks if complete else wanted))),
        )

    def _entrance(self, door: Door) -> Entrance:
        tasks = Counter(self._tasks.get(door, {}).values())
        shares = tuple(Share(host=host, tasks=number) for host, number in sorted(tasks.items()))
        return Entrance(protocol=door[0], number=door[1], service=self._services.get(door, ""), shares=shares)

    def _look_at_node(self, node_id: NodeId) -> set[Door]:
        status = self._view.node_statuses.get(node_id)
        host, down = _host_of(status), is_down(status)
        if (self._hosts.get(node_id, ""), node_id in self._down) == (host, down):
            return set()
        (self._down.add if down else self._down.discard)(node_id)
        if host:
            self._hosts[node_id] = host
        else:
            self._hosts.pop(node_id, None)
        for task in self._view.tasks_of_node(node_id):
            self._look_at_task(task.id)
        return {ALL}

    def _look_at_task(self, task_id: TaskId) -> set[Door]:
        """The ports that it has come to, left, or changed its host at."""
        task = self._view.tasks.get(task_id)
        host = self._hosts.get(task.node_id, "") if task is not None and task.node_id not in self._down else ""
        present = frozenset(self._doors_of(task)) if task is not None and host else frozenset()
        before = self._doors.pop(task_id, frozenset())
        known = {door: self._tasks[door][task_id] for door in before}
        changed = {door for door in before | present if known.get(door) != (host if door in present else None)}
        for door in before - present:
            del self._tasks[door][task_id]
            if not self._tasks[door]:
                del self._tasks[door]
        for door in present:
            self._tasks.setdefault(door, {})[task_id] = host
        if present:
            self._doors[task_id] = present
        return changed

    def _doors_of(self, task: Task) -> Iterator[Door]:
        """Where a task takes new connections."""
        row, service = self._view.specs.get(task.spec), self._view.services.get(task.service_id)
        if row is None or not row.spec.ports or service is None or task.desired > TaskState.COMPLETE:
            return
        status = self._view.status_of(task.id)
        if status.state is not TaskState.RUNNING:
            return
        endpoint = self._view.endpoints.get(task.service_id)
        lasting = {(port.protocol, port.target): port.published for port in endpoint.ports} if endpoint is not None else {}
        chosen = {(port.protocol, port.target): port.published for port in status.ports}
        for port in row.spec.ports:
            place = port.protocol, port.target
            number = port.published or lasting.get(place, 0)
            if number != (port.published or chosen.get(place, number)):
                continue  # started beside the one before it, the task couldn't have the service's number
            if port.mode is PublishMode.INGRESS and port.host_ip in _ANY_ADDRESS and number:
                self._services[port.protocol, number] = service.name
                yield port.protocol, number


def _host_of(status: NodeStatus | None) -> str:
    """Where other nodes lead connections; "" if they can't. Ports that are published on all addresses are those of IPv4."""
    if status is None or LEADS_PORTS_ON not in status.description.features:
        return ""
    address = address_of(status)
    return "" if ":" in address else address
