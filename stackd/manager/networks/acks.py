"""Tracking of which network updates each node has acknowledged, so that a task stops only once no node routes to it. Pure.

A task stops without losing a request if events happen in this order:

- A Raft log entry marks the task for shutdown, while other tasks of its service can take its clients, or they wait.
- Every node that routes to other nodes applies the change in its kernel and acknowledges it.
- The task's node is told to stop the task. It routes no new connections there, waits for the open ones, and stops it.

A node's kernel routes connections even without a daemon, so a disconnected node is waited for like any other. A down node is
not waited for. A node that has timed out is waited for again only after it has caught up.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from itertools import islice

from stackd.base.ids import NodeId, ServiceId, TaskId
from stackd.engine.slots.routes.request_waits import requests_wait
from stackd.engine.state.model import Task
from stackd.engine.state.routes.lookups import routes_of
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.view import View


class NodeAcks:
    """One node's progress with network updates: the Raft log indexes whose changes were sent to it, and those that it has
    applied in its kernel.
    """

    def __init__(self) -> None:
        self._noted = 0
        self._confirmed = -1
        self._sent: dict[int, int] = {}
        self._number = 0

    def note(self, index: int) -> None:
        """Record that the log entry `index` changed something that must be sent to the node."""
        self._noted = index

    def send(self) -> int:
        """Mark all pending network changes as sent to the node, and return the sequence number that it will acknowledge."""
        self._number += 1
        self._sent[self._number] = self._noted
        return self._number

    def confirm(self, number: int) -> None:
        for one in [one for one in self._sent if one <= number]:
            self._confirmed = max(self._confirmed, self._sent.pop(one))

    @property
    def is_behind(self) -> bool:
        """Return True if a network change has not been sent to the node yet."""
        return self._noted > max(self._confirmed, *self._sent.values(), 0)

    @property
    def settled(self) -> float:
        """Return the Raft log index up to which the node has applied network updates in its kernel: infinity if all, -1 before
        its first acknowledgement.
        """
        return math.inf if self._confirmed >= self._noted else self._confirmed


class AckTracker:
    """Computes the Raft log index up to which all nodes have applied network updates, so that a task stops only once no node
    routes to it. Disconnected nodes are waited for; nodes that timed out are not.
    """

    def __init__(self) -> None:
        self._connected: dict[NodeId, NodeAcks] = {}
        """The progress of each connected node that routes traffic to other nodes."""
        self._unconfirmed: dict[NodeId, NodeAcks] = {}
        """The connected nodes that may be behind. `settled` checks only these, so that it doesn't cost more with more nodes."""
        self._disconnected: set[NodeId] = set()
        self._late: set[NodeId] = set()
        self._slowest: NodeId | None = None
        """A connected node that was furthest behind at the last call of `settled`."""

    def track(self, node_id: NodeId, acks: NodeAcks | None) -> None:
        """Set a node's progress, or None if it isn't connected or doesn't route. Call this again after each `acks.note`."""
        if acks is None:
            self._connected.pop(node_id, None)
            self._unconfirmed.pop(node_id, None)
        else:
            self._connected[node_id] = self._unconfirmed[node_id] = acks

    def disconnected(self, node_id: NodeId) -> None:
        """Record that a node's agent is disconnected. The node is still waited for, because its kernel keeps routing
        connections with the last rules that it received.
        """
        self._disconnected.add(node_id)

    def connected(self, node_id: NodeId) -> None:
        """Record that a node has reconnected, so that its acknowledgements of network updates count again."""
        self._disconnected.discard(node_id)

    def drop(self, node_id: NodeId) -> None:
        """Stop waiting for network acknowledgements from a node that is down or was removed."""
        self._disconnected.discard(node_id)
        self._late.discard(node_id)

    def has_several_nodes(self) -> bool:
        """Return True if more than one node routes traffic to tasks. With a single node, a task's shutdown need not be delayed,
        because that node receives the routing change before the order to stop.
        """
        return len(self._disconnected.union(islice(self._connected, 2))) > 1

    def settled(self) -> float:
        """Return the highest Raft log index whose network updates all nodes have acknowledged, ignoring nodes that have timed
        out. Return -1 while any other node is disconnected.
        """
        behind = {node: index for node, one in self._unconfirmed.items() if (index := one.settled) != math.inf}
        self._unconfirmed = {node: self._unconfirmed[node] for node in behind}
        self._late -= {node for node in self._late if node in self._connected and node not in behind}
        self._slowest = None
        if self._disconnected - self._late:
            return -1
        awaited = [node for node in behind if node not in self._late]
        self._slowest = min(reversed(awaited), key=behind.__getitem__, default=None)  # nodes tend to answer in this order
        return math.inf if self._slowest is None else behind[self._slowest]

    def may_advance(self, node_id: NodeId) -> bool:
        """Return False if an acknowledgement from this node can't raise the log index that all nodes have acknowledged
        (`settled`), because another node is at least as far behind. Without this shortcut, each of the N acknowledgements of a
        change would cost a pass over all N nodes.
        """
        return self._slowest in (None, node_id) or node_id in self._late

    def give_up(self, index: int) -> set[NodeId]:
        """Stop waiting for nodes that have not acknowledged the network updates of the Raft log entry `index`, until they catch
        up. Return the newly timed-out nodes.
        """
        late = self._disconnected | {node for node, one in self._unconfirmed.items() if one.settled < index}
        newly_late = late - self._late
        self._late |= late
        return newly_late


def served_by_others(view: View, stopping: Iterable[Task]) -> list[TaskId]:
    """Return those of the `stopping` tasks whose connections are worth draining: they have a network or a published port, and
    another running task of their service, or another service that now serves the same host name, can take over the clients.
    So can a successor that they wait for.
    """
    has_replacement: dict[ServiceId, bool] = {}
    found = []
    for task in stopping:
        row = view.specs.get(task.spec)
        if not task.attachments and (row is None or not row.spec.ports):
            continue
        if task.service_id not in has_replacement:
            has_replacement[task.service_id] = _has_replacement(view, task.service_id)
        if has_replacement[task.service_id]:
            found.append(task.id)
    return found


def is_stopping(view: View, task: Task) -> bool:
    """Return True if the task is running but its desired state is to stop."""
    return task.desired > TaskState.COMPLETE and view.status_of(task.id).is_running_or_serves_early


def _has_replacement(view: View, service_id: ServiceId) -> bool:
    if any(_keeps_running(view, other) for other in view.each_task_of_service(service_id)):
        return True
    service = view.services.get(service_id)
    return service is not None and (bool(routes_of(view, service)) if service.removing else requests_wait(view, service))


def _keeps_running(view: View, task: Task) -> bool:
    return task.desired <= TaskState.COMPLETE and view.status_of(task.id).state is TaskState.RUNNING
