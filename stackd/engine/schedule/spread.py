"""The spread strategy: node ranking and the decision tree for placement preferences.

Each preference partitions the nodes by the value of a label; nodes without the label form their own branch. At each level a
task takes the branch with the fewest tasks of the service, and then the best node of the leaf. Each level thus balances the
total counts, not only the new tasks (semantics 12.5). Without preferences the tree is a single leaf.

Branches and leaves always return their best node, so equal nodes never differ by more than one task. A leaf consumes nodes
lazily, best first. Placing n tasks costs O(n log n) for any number of nodes, or O(m + n log m) for m nodes with preferences.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterator, Sequence
from typing import Protocol

import msgspec

from stackd.base.ids import NodeId
from stackd.engine.schedule.node_info import NodeInfo
from stackd.engine.state.indexes.failures import FAILURE_THRESHOLD
from stackd.engine.state.nodes.constraints import ENGINE_LABEL, NODE_LABEL, spread_values

Rank = tuple[int, int, int]

SpreadScore = tuple[tuple[int, ...], Rank]
"""Score of a node under spread placement preferences; lower is better. It holds the service's task count in each label group
(such as zone, then rack) that contains the node, then the node's own rank.
"""

Candidate = tuple[Rank, NodeId]
"""A node's scheduling rank and ID, which together determine the order in which the scheduler considers nodes."""


def rank(info: NodeInfo) -> Rank:
    """Return a node's rank for the next task; lower is better (semantics 12.6).

    Nodes are compared by repeated failures, then by tasks of the service, then by total tasks.
    """
    failures = info.recent_failures if info.recent_failures >= FAILURE_THRESHOLD else 0
    return failures, info.tasks_of_service, info.tasks_total


def candidate(info: NodeInfo) -> Candidate:
    return rank(info), info.id


class NodeProvider(Protocol):
    """Interface through which the scheduler looks up and ranks the nodes for a group of identical tasks."""

    def get(self, node_id: NodeId) -> NodeInfo | None:
        """Return the NodeInfo of a node, or None if the node is unknown."""
        ...

    def all(self) -> Sequence[NodeInfo]:
        """Return the NodeInfo of every node, in any order."""
        ...

    def ranked(self) -> Iterator[Candidate]:
        """Yield the scheduling rank and ID of each candidate node, best first, as of the time of the call. Tasks placed later
        do not affect the order.

        A node's actual rank may be worse than the yielded rank, but never better.
        """
        ...


class Leaf:
    """A priority queue, best first, of the nodes that have the same label values for all spread placement preferences. Ties go
    to the smallest ID, so input order does not matter.

    A node's data is loaded and filtered only when the node is considered, which most never are. A node's actual rank can only
    be worse than its estimate in `ranked`, so it is considered early enough, and its position is corrected then.
    """

    def __init__(
        self,
        ranked: Iterator[Candidate],
        account: Callable[[NodeId], NodeInfo | None],
        accepts: Callable[[NodeInfo], bool],
    ) -> None:
        self._ranked = ranked
        self._next = next(ranked, None)
        self._account = account
        self._accepts = accepts
        self._heap: list[tuple[Rank, NodeId, NodeInfo]] = []

    def best(self) -> NodeInfo | None:
        """Return the best node that accepts another task, or None. Nodes that fail the filters are dropped."""
        while self._fill_heap():
            known, node_id, info = self._heap[0]
            current = rank(info)
            if current != known:
                heapq.heapreplace(self._heap, (current, node_id, info))
            elif self._accepts(info):
                return info
            else:
                heapq.heappop(self._heap)
        return None

    def _fill_heap(self) -> bool:
        """Load every node whose estimated rank may beat the best node loaded so far, and push it onto the heap. Return True if
        the heap is not empty.
        """
        while self._next is not None and (not self._heap or self._next < self._heap[0]):
            info = self._account(self._next[1])
            if info is not None:
                heapq.heappush(self._heap, (*candidate(info), info))
            self._next = next(self._ranked, None)
        return bool(self._heap)


class _Branch(msgspec.Struct):
    """A group of nodes that share a label value in the tree of spread placement preferences, such as one zone. `tasks` counts
    the service's tasks on all its nodes, including ineligible ones.
    """

    tasks: int = 0
    children: dict[str, _Branch] = msgspec.field(default_factory=dict)
    nodes: dict[NodeId, NodeInfo] = msgspec.field(default_factory=dict)
    leaf: Leaf | None = None
    heap: list[tuple[int, str]] | None = None

    def best(self, accepts: Callable[[NodeInfo], bool]) -> NodeInfo | None:
        """Return the best node in the subgroup (such as a zone) that has the fewest tasks of the service, or None. Subgroups in
        which no node accepts a task are dropped.
        """
        if not self.children:
            if self.leaf is None:
                self.leaf = Leaf(iter(sorted(map(candidate, self.nodes.values()))), self.nodes.get, accepts)
            return self.leaf.best()
        if self.heap is None:
            self.heap = [(child.tasks, value) for value, child in self.children.items()]
            heapq.heapify(self.heap)
        while self.heap:
            known, value = self.heap[0]
            child = self.children[value]
            if child.tasks != known:
                heapq.heapreplace(self.heap, (child.tasks, value))
                continue
            found = child.best(accepts)
            if found is not None:
                return found
            heapq.heappop(self.heap)
        return None


class SpreadTree:
    """Decision tree that partitions the nodes by placement `preferences`, such as "node.labels.zone".

    `accepts` returns True if a node can take another task. While the tree is in use, task counts only rise and capacity only
    shrinks. Partitioning reads all nodes, because each one counts toward its branch.
    """

    def __init__(self, preferences: Sequence[str], nodes: NodeProvider, accepts: Callable[[NodeInfo], bool]) -> None:
        self._preferences = tuple(one for one in preferences if one.startswith((NODE_LABEL, ENGINE_LABEL)))
        self._accepts = accepts
        self._root = _Branch()
        if not self._preferences:
            self._root.leaf = Leaf(nodes.ranked(), nodes.get, accepts)
            return
        for info in nodes.all():
            branch = self._root
            for value in spread_values(self._preferences, info.node, info.status):
                branch = branch.children.setdefault(value, _Branch())
                branch.tasks += info.tasks_of_service
            branch.nodes[info.id] = info

    def best(self) -> NodeInfo | None:
        """Return the best node for the next task, or None if no node accepts it."""
        return self._root.best(self._accepts)

    def record_placement(self, info: NodeInfo) -> None:
        """Count a newly scheduled task in each label group, such as a zone or rack, that contains its node."""
        for branch in self._path(info):
            branch.tasks += 1

    def score(self, info: NodeInfo) -> SpreadScore:
        return tuple(branch.tasks for branch in self._path(info)), rank(info)

    def _path(self, info: NodeInfo) -> Iterator[_Branch]:
        branch = self._root
        for value in spread_values(self._preferences, info.node, info.status):
            branch = branch.children[value]
            yield branch
