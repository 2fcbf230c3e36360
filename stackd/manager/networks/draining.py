"""Connection draining: delays a task's shutdown until every node has stopped sending it new connections.

See `acks.py` for the order of events. The wait is bounded, so an unresponsive node cannot keep a task running.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable

from stackd.base.ids import NodeId, TaskId
from stackd.base.latency import LatencyWindow
from stackd.engine.slots.routes.request_draining import finish_time
from stackd.engine.slots.routes.request_waits import requests_wait
from stackd.engine.state.model import Task
from stackd.engine.state.values import NodeState
from stackd.engine.state.view import View
from stackd.manager.networks.acks import AckTracker, NodeAcks, is_stopping, served_by_others

log = logging.getLogger(__name__)

DRAIN_TIMEOUT_SECONDS = 15.0
"""Maximum wait for nodes to acknowledge that they no longer route to a stopping task. They normally respond in tens of
milliseconds, and a restarting daemon takes seconds on a busy host. A slower node is about to be marked down.
"""

RETRANSMISSION_SECONDS = 1.1
"""Time after which a client has sent its lost SYN again (RFC 6298, 2.1). NAT still leads that to the task of the first one."""


class ConnectionDrainer:
    """Delays the order to stop a task until all nodes have acknowledged that they no longer send it new connections. One
    instance serves one term as Raft leader.
    """

    def __init__(self, view: View, has_ingress_node: Callable[[], bool], release: Callable[[TaskId], None]) -> None:
        """Create the connection drainer. `release` is called for each task that may now stop."""
        self.is_stopping = False
        """True once the dispatcher is shutting down, when missing acknowledgements from nodes are expected and are not
        logged.
        """
        self._view = view
        self._has_ingress_node = has_ingress_node
        self._release = release
        self._tracker = AckTracker()
        self._held: dict[TaskId, int] = {}
        self._awaiting_retransmissions: set[TaskId] = set()
        self._sent_at: dict[int, float] = {}
        self._latencies = LatencyWindow()

    def __contains__(self, task_id: object, /) -> bool:
        """Return True if the task is being drained and must keep running for now."""
        return task_id in self._held or task_id in self._awaiting_retransmissions

    def settled(self) -> float:
        """Return the highest Raft log index whose routing updates all nodes have acknowledged."""
        return self._tracker.settled()

    def resume(self, disconnected: Iterable[NodeId]) -> None:
        """Take over connection draining from the previous leader, whose last routing updates nodes may have missed: delay the
        shutdown of the tasks that are currently stopping. `disconnected` are the nodes that have yet to reconnect.
        """
        for node_id in disconnected:
            self.disconnected(node_id)
        self.hold(self._view.tasks.values(), 0)

    def track(self, node_id: NodeId, acks: NodeAcks | None) -> None:
        """Record that a node has a routing update to acknowledge, or, with None, that it no longer receives any."""
        self._tracker.track(node_id, acks)

    def connected(self, node_id: NodeId) -> None:
        """Record that a node's agent has connected, so that its acknowledgements of routing updates count again."""
        self._tracker.connected(node_id)

    def disconnected(self, node_id: NodeId) -> None:
        """Record that a node's agent has disconnected. Unless the node is down, stopping tasks keep waiting for it, because its
        kernel still routes connections to them.
        """
        status = self._view.node_statuses.get(node_id)
        if status is not None and status.state is not NodeState.DOWN:
            self._tracker.disconnected(node_id)
        self.release_drained()

    def remove_node(self, node_id: NodeId) -> None:
        """Stop waiting for routing acknowledgements from a node that is down or was removed."""
        self._tracker.drop(node_id)
        self.release_drained()

    def hold(self, tasks: Iterable[Task], index: int) -> None:
        """Delay the shutdown of the tasks that the Raft log entry `index` stops, until no node sends them new connections."""
        stopping = [task for task in tasks if is_stopping(self._view, task)]
        if stopping and not (self._tracker.has_several_nodes() or self._has_ingress_node()):
            # A lone node drains its tasks itself, but must not close a port before its clients wait.
            services = filter(None, map(self._view.services.get, {task.service_id for task in stopping}))
            waiting = {service.id for service in services if requests_wait(self._view, service)}
            stopping = [task for task in stopping if task.service_id in waiting]
        held = [task for task in served_by_others(self._view, stopping) if task not in self]
        if not held or self.settled() >= index:
            return
        self._held.update(dict.fromkeys(held, index))
        asyncio.get_running_loop().call_later(DRAIN_TIMEOUT_SECONDS, self._on_timeout, held, index)

    def note(self, index: int) -> None:
        """Start measuring how long the routing change in the Raft log entry `index` takes to reach all nodes, for a latency
        metric.

        Nothing is measured while a node is disconnected, because that would measure its absence.
        """
        if 0 <= self.settled() < index:
            self._sent_at[index] = asyncio.get_running_loop().time()

    def seconds(self, share: float) -> float:
        """Return a quantile (`share`, from 0 to 1) of the seconds that recent routing changes took to be applied in every
        node's kernel.
        """
        return self._latencies.percentile(share)

    def acknowledged(self, node_id: NodeId) -> None:
        """Allow draining tasks to stop if they were waiting only for the routing acknowledgement that a node has just sent."""
        if self._tracker.may_advance(node_id):
            self.release_drained()

    def release_drained(self) -> None:
        """Allow each draining task to stop once no node routes new connections to it."""
        if self._held or self._sent_at:
            settled, now = self.settled(), asyncio.get_running_loop().time()
            for index in [index for index in self._sent_at if index <= settled]:
                self._latencies.record(now - self._sent_at.pop(index))
            self._release_all([task for task, index in self._held.items() if index <= settled])

    def _on_timeout(self, tasks: Iterable[TaskId], index: int) -> None:
        if any(task in self._held for task in tasks):
            late = self._tracker.give_up(index)
            if late and not self.is_stopping:
                log.warning("connection draining timed out, stopping tasks anyway: nodes=%s", ",".join(sorted(late)))
            self.release_drained()

    def _release_all(self, tasks: Iterable[TaskId]) -> None:
        for task in tasks:
            if self._held.pop(task, None) is None:
                continue
            if self._may_await_retransmissions(task):
                self._awaiting_retransmissions.add(task)
                asyncio.get_running_loop().call_later(RETRANSMISSION_SECONDS, self._end_retransmissions, task)
            else:
                self._release(task)

    def _may_await_retransmissions(self, task_id: TaskId) -> bool:
        """Return True if packets to a task can be lost between nodes, and no request waits for its end."""
        task = self._view.tasks.get(task_id)
        if task is None or not self._tracker.has_several_nodes():
            return False
        return finish_time(self._view, task) > 0

    def _end_retransmissions(self, task: TaskId) -> None:
        self._awaiting_retransmissions.discard(task)
        self._release(task)
