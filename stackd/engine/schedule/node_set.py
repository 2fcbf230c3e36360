"""The scheduler's per-node resource accounting: the usage of existing tasks plus the placements made so far.

A replacement task that waits for its predecessor on the same node is charged only for what it needs in addition, and does not
count as an extra task, because the two never run at once.

A NodeInfo is built only when its node is considered, so the cost of a decision depends on the tasks placed, not on cluster
size.
"""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Iterator

from stackd.base.ids import NodeId, ServiceId, SpecDigest
from stackd.base.time import MINUTE, Duration, Instant
from stackd.engine.schedule.node_info import BindAddresses, NodeInfo, ReusableResources, shared_addresses
from stackd.engine.schedule.spread import Candidate, candidate
from stackd.engine.slots.replacement_order import task_starts_first
from stackd.engine.state.indexes.ledger import Listener, Usage
from stackd.engine.state.indexes.resources import NOTHING, minus, overlap, unreserved
from stackd.engine.state.model import Service, Task
from stackd.engine.state.services.member_groups import peers_of
from stackd.engine.state.view import View
from stackd.spec.stack import Resources

FAILURE_WINDOW = Duration(5 * MINUTE)
"""Time for which a task failure on a node counts against that node when tasks of the same spec are scheduled (semantics
12.6).
"""


class NodeSet:
    """The scheduler's per-node data (free resources, task counts), built on demand for one group of identical tasks at a time.
    Call `start_group` before each group.
    """

    def __init__(self, view: View) -> None:
        self._view = view
        self._seen: dict[NodeId, NodeInfo] = {}
        self._service_id = ServiceId("")
        self._sharable: BindAddresses = {}
        self._members: Counter[str] = Counter()
        self._peers: Counter[str] = Counter()
        self._failures: Counter[NodeId] = Counter()

    def start_group(self, service: Service, digest: SpecDigest) -> None:
        """Prepare for scheduling tasks of the given service and spec: count the service's active tasks and the spec's recent
        failures on each node.
        """
        view, failures = self._view, self._view.ledger.failures
        since = Instant(view.now - FAILURE_WINDOW)
        self._seen = {}
        row = view.specs.get(digest)
        self._service_id, self._sharable = service.id, shared_addresses(row.spec) if row is not None else {}
        self._failures = Counter({NodeId(one): failures.since(digest, NodeId(one), since) for one in failures.nodes_of(digest)})
        self._members = Counter(dict(view.ledger.live_tasks_by_node(service.id)))
        self._members.subtract(
            task.node_id for task in view.transitioning_tasks(service.id) if replaces_in_place(view, service, task)
        )
        self._peers = Counter(node for one in peers_of(view, service) for node in view.ledger.live_tasks_by_node(one.id))
        self._members.update(self._peers)  # the services of a group are spread like the replicas of one

    # The NodeProvider interface, used by `place`.

    def get(self, node_id: NodeId) -> NodeInfo | None:
        """Return the NodeInfo of a node, or None if the node is unknown."""
        info = self._seen.get(node_id) or self._build_node_info(node_id)
        if info is not None:
            self._seen[node_id] = info
        return info

    def all(self) -> list[NodeInfo]:
        """Return the NodeInfo of every node, sorted by node ID."""
        node_ids = sorted(node.id for node in self._view.nodes.values())
        return [info for node_id in node_ids if (info := self.get(node_id)) is not None]

    def ranked(self) -> Iterator[Candidate]:
        """Yield the rank and ID of each schedulable node, best first for the next task, possibly with some unschedulable nodes.
        For a node that the scheduler has not examined yet, the rank ignores recent task failures.
        """
        return heapq.merge(sorted(map(candidate, self._seen.values())), self._unseen(frozenset(self._seen)))

    def _unseen(self, seen: frozenset[NodeId]) -> Iterator[Candidate]:
        """Yield the nodes that the scheduler has not examined yet, least loaded first, starting with those that have no task of
        the service.
        """
        ledger = self._view.ledger
        members = {NodeId(node_id): count for node_id, count in self._members.items() if count > 0 and node_id not in seen}
        for load, key in ledger.by_load:
            node_id = NodeId(key)
            if node_id not in members and node_id not in seen:
                yield (0, 0, load), node_id
        for level in sorted(set(members.values())):
            there = (node_id for node_id, count in members.items() if count == level)
            yield from sorted(((0, level, ledger.usage(node_id).live), node_id) for node_id in there)

    def _build_node_info(self, node_id: NodeId) -> NodeInfo | None:
        view = self._view
        node, status = view.nodes.get(node_id), view.node_statuses.get(node_id)
        if node is None or status is None:
            return None
        used = view.ledger.usage(node_id)
        reserved = used.reserved
        for task in view.replacement_tasks_on(node_id):
            reserved = minus(reserved, shared_with_predecessor(view, task) or NOTHING)
        members = self._members[node_id]
        return NodeInfo(
            node,
            status,
            available=unreserved(status.description.resources, reserved),
            used_ports=set(used.ports),
            shared_ports=self._shared_ports(node_id, used),
            tasks_total=used.live,
            tasks_of_service=members,
            recent_failures=self._failures[node_id],
            slots_of_service=members - self._peers[node_id],
            stopping=used.stopping,
        )

    def _shared_ports(self, node_id: NodeId, used: Usage) -> set[Listener]:
        """Return the published ports on a node that the tasks being scheduled may share: those used there only by tasks of the
        same service, with the same bind addresses.
        """
        wanted = self._sharable.keys() & used.ports.keys()
        if not wanted:
            return set()
        sharing: Counter[Listener] = Counter()
        for task in self._view.tasks_of_node(node_id):
            row = self._view.specs.get(task.spec)
            if task.service_id == self._service_id and row is not None and self._view.ledger.charge(task.id) is not None:
                addresses = shared_addresses(row.spec)
                sharing.update(port for port in wanted if addresses.get(port) == self._sharable[port])
        return {port for port in wanted if sharing[port] == used.ports[port]}


def reusable_resources(view: View, service: Service, task: Task) -> ReusableResources | None:
    """Return the resources and ports held by the task that `task` replaces, if `task` starts only after that one stops and can
    therefore reuse them. Otherwise return None.
    """
    predecessor = _predecessor(view, service, task)
    held = view.ledger.charge(predecessor.id) if predecessor is not None else None
    if held is None:
        return None
    return ReusableResources(node_id=held.node_id, resources=held.reserved, ports=held.ports, counted=held.live)


def _predecessor(view: View, service: Service, task: Task) -> Task | None:
    if task.gate is not None and task.gate.after:
        return view.tasks.get(task.gate.after)
    if not task.replaces or task_starts_first(task, service, view.rollouts.get(service.id)):
        return None
    return view.tasks.get(task.replaces)


def shared_with_predecessor(view: View, task: Task) -> Resources | None:
    """Return the resources that a task and the task it replaces both reserve on the same node. They are counted once, because
    the two never run at the same time.
    """
    service = view.services.get(task.service_id)
    predecessor = _predecessor(view, service, task) if service is not None else None
    own = view.ledger.charge(task.id)
    if predecessor is None or own is None or predecessor.node_id != task.node_id:
        return None
    held = view.ledger.charge(predecessor.id)
    if held is None:
        return None
    return overlap(own.reserved, held.reserved)


def replaces_in_place(view: View, service: Service, task: Task) -> bool:
    """Return True if the task is waiting on the same node as the task that it replaces stop-first. The two never run at once,
    so they count as one replica there.
    """
    predecessor = _predecessor(view, service, task)
    if predecessor is None or predecessor.node_id != task.node_id:
        return False
    own, held = view.ledger.charge(task.id), view.ledger.charge(predecessor.id)
    return own is not None and held is not None and own.live and held.live
