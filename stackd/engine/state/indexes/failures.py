"""Index of task failures by spec and node, updated with every task so that counting them needs no scan.

The index is derived from the stored tasks and is never stored itself. The scheduler, even under a new leader, uses it to rank a
node last if a spec keeps failing there (semantics 12.6).
"""

from __future__ import annotations

from bisect import bisect_right, insort
from collections.abc import Iterable
from typing import NamedTuple

from stackd.base.ids import NodeId, SpecDigest
from stackd.base.time import Instant
from stackd.engine.state.indexes.containers import Index
from stackd.engine.state.model import Task
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.task_state import is_terminal

FAILURE_THRESHOLD = 5
"""Number of recent failures of a task spec on a node from which the scheduler chooses that node only if the spec keeps failing
on all others too (semantics 12.6).
"""

_ONGOING = Instant(2**63 - 1)
"""The time of a failure that hasn't ended, and so is always recent."""


class Failure(NamedTuple):
    """The spec, node and time of a failed or rejected task, and the number of failures for which it counts."""

    spec: SpecDigest
    node_id: NodeId
    at: Instant
    weight: int = 1


def failure_of(task: Task | None, status: TaskStatus | None) -> Failure | None:
    """Return the task's Failure record if it failed, was rejected or couldn't get its image, otherwise None."""
    if task is None or status is None or not task.node_id:
        return None
    if status.lacks_image:  # its node retries by itself
        return Failure(task.spec, task.node_id, status.at if is_terminal(status.state) else _ONGOING, FAILURE_THRESHOLD)
    return Failure(task.spec, task.node_id, status.at) if status.has_failed else None


class Failures:
    """Times of task failures, by spec and node."""

    def __init__(self) -> None:
        self._times: dict[str, tuple[Instant, ...]] = {}
        self._nodes: Index = Index()

    def fork(self) -> Failures:
        other = Failures()
        other._times = self._times.copy()
        other._nodes = self._nodes.fork()
        return other

    def nodes_of(self, spec: SpecDigest) -> Iterable[str]:
        """Return the IDs of the nodes on which tasks with this spec have failed."""
        return self._nodes.keys(spec)

    def since(self, spec: SpecDigest, node_id: NodeId, begin: Instant) -> int:
        """Return the number of tasks with this spec that failed on the node after `begin`."""
        times = self._times.get(f"{spec} {node_id}") or ()
        return len(times) - bisect_right(times, begin)

    def add(self, failure: Failure, by: int) -> None:
        key = f"{failure.spec} {failure.node_id}"
        times = list(self._times.get(key) or ())
        for _ in range(failure.weight):
            if by > 0:
                insort(times, failure.at)
            else:
                times.remove(failure.at)
        if times:
            self._times[key] = tuple(times)
            self._nodes.move(failure.node_id, (), (failure.spec,))
        else:
            self._times.pop(key, None)
            self._nodes.move(failure.node_id, (failure.spec,), ())
