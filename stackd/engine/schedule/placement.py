"""Placement of a task group: identical tasks of one service and spec, spread over the nodes that pass the filters.

This module has no state, timers or store access. The caller provides the node information, writes the result, and retries after
relevant changes. Invariants: no node is overcommitted, each port is used once per node, and the result does not depend on the
order of the input.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial

import msgspec

from stackd.base.ids import NodeId, TaskId
from stackd.engine.schedule.filter_details import describe_shortfall
from stackd.engine.schedule.filters import Filter, applicable_filters, first_failed_filter
from stackd.engine.schedule.node_info import NodeInfo, ReusableResources, TaskRequirements
from stackd.engine.schedule.spread import NodeProvider, SpreadTree
from stackd.engine.state.indexes.resources import Generic
from stackd.engine.state.model import Service, Task
from stackd.spec.stack import TaskSpec

__all__ = ["NodeInfo", "PlacementFailure", "Placements", "ReusableResources", "TaskGroup", "place"]

NO_NODE = "schedule.no_node"


@dataclass(frozen=True, slots=True)
class TaskGroup:
    """A group of identical tasks to assign to nodes. A task that is already bound to a node (global services) is only checked
    there.

    `network_drivers` are the drivers of their networks, and `avoids` the nodes that store outdated data under the name of one
    of their volumes, or lack an external one. `beside` has the node of the old task for each start-first replacement
    in an update.

    `path_ranks` has the nodes that are behind blocked paths. Each is used only if those of a lower rank are full or, with
    `are_members`, have a member already.
    """

    service: Service
    spec: TaskSpec
    tasks: Sequence[Task]
    network_drivers: Sequence[str] = ()
    avoids: frozenset[NodeId] = frozenset()
    beside: Mapping[TaskId, NodeId] = field(default_factory=dict)
    path_ranks: Mapping[NodeId, int] = field(default_factory=dict)
    are_members: bool = False


@dataclass(frozen=True, slots=True)
class PlacementFailure:
    """The reason why a task could not be placed.

    `code` is the filter's code if one filter rejected all nodes. `lacks_room` is True if a node was rejected only because of
    its current usage, so that another task ending may help.
    """

    code: str
    message: str
    lacks_room: bool


class Placements(msgspec.Struct):
    """The result of scheduling a group of tasks. Each task is in `assigned` or `unplaced`; `given` holds the generic resources,
    such as GPUs, assigned to each.
    """

    assigned: dict[TaskId, NodeId] = msgspec.field(default_factory=dict)
    unplaced: dict[TaskId, PlacementFailure] = msgspec.field(default_factory=dict)
    given: dict[TaskId, Generic] = msgspec.field(default_factory=dict)


def place(group: TaskGroup, nodes: NodeProvider, discounts: Mapping[TaskId, ReusableResources]) -> Placements:
    """Choose a node for each task in a group of identical tasks, and reserve the task's resources there.

    For a task that replaces another, `discounts` holds the resources that it can reuse from the old task. It stays on the old
    task's node unless another node is better.
    """
    placer = _GroupPlacer(group, nodes)
    # Place replacements first, in slot order, because they need no more than their predecessors had.
    tasks = sorted(group.tasks, key=lambda task: (task.id not in discounts, task.slot, task.id))
    placer.exclude_replaced([discounts[task.id] for task in tasks if task.id in discounts])
    for task in tasks:
        placer.put(task, discounts.get(task.id))
    return placer.result


class _GroupPlacer:
    """Assigns a group of identical tasks to nodes, one task at a time, and collects the results."""

    def __init__(self, group: TaskGroup, nodes: NodeProvider) -> None:
        self.result = Placements()
        self._requirements = TaskRequirements.of(group.spec, group.network_drivers, group.avoids, group.service)
        self._spread = group.spec.placement.spread
        self._filters = applicable_filters(self._requirements)
        self._nodes = nodes
        self._beside = group.beside
        self._path_ranks = group.path_ranks
        self._worst_rank = max(group.path_ranks.values(), default=0)
        self._are_members = group.are_members
        self._trees: dict[int, SpreadTree] = {}
        self._exhausted: PlacementFailure | None = None

    def exclude_replaced(self, discounts: Sequence[ReusableResources]) -> None:
        """Leave the tasks that are being replaced out of their nodes' task counts, which the scheduler uses to rank nodes.
        Otherwise a rolling update would shift tasks from node to node.
        """
        for reusable in discounts:
            info = self._nodes.get(reusable.node_id)
            if info is not None and reusable.counted:
                info.exclude_replaced_task()

    def put(self, task: Task, reusable: ReusableResources | None) -> None:
        if task.node_id:
            self._confirm(task, reusable)
            return
        for path_rank in range(self._worst_rank_for(task) + 1):
            if self._put_within(path_rank, task, reusable):
                return
        self.result.unplaced[task.id] = self._failure_on_all_nodes()

    def _worst_rank_for(self, task: Task) -> int:
        """Return the worst path rank that a task accepts. A start-first one that lacks only room on its old task's node would
        rather wait, or give way to stop-first.
        """
        if not self._path_ranks or self._are_members or task.id not in self._beside:
            return self._worst_rank
        own = self._nodes.get(self._beside[task.id])
        if own is None or not self._lacks_room(own):
            return self._worst_rank
        return self._path_ranks.get(own.id, 0)

    def _put_within(self, path_rank: int, task: Task, reusable: ReusableResources | None) -> bool:
        """Assign a task to the best node of this path rank or a better one. Return False if none accepts it."""
        tree = self._spread_tree(path_rank)
        best = tree.best()
        own = self._predecessor_node(reusable)
        if own is not None and self._is_within(path_rank, own) and (best is None or tree.score(own) <= tree.score(best)):
            self._assign(task, own, reusable)
        elif best is not None:
            self._assign(task, self._old_node_if_as_good(path_rank, task, best), None)
        else:
            return False
        return True

    def _is_within(self, path_rank: int, info: NodeInfo) -> bool:
        if path_rank == self._worst_rank:
            return True
        if self._are_members and info.tasks_of_service:
            return False  # the path will be repaired, but two members' data would stay on one node
        return self._path_ranks.get(info.id, 0) <= path_rank

    def _old_node_if_as_good(self, path_rank: int, task: Task, best: NodeInfo) -> NodeInfo:
        """Choose the node for a start-first replacement: the old task's node if it has room for both tasks and ranks as well as
        `best` once the old task has stopped, otherwise `best`.
        """
        own = self._nodes.get(self._beside[task.id]) if task.id in self._beside else None
        if own is None or self._path_ranks.get(own.id, 0) > path_rank or self._failed_filter(own) is not None:
            return best
        own_groups, (failures, of_service, _) = self._spread_tree(path_rank).score(own)
        best_groups, best_rank = self._spread_tree(path_rank).score(best)
        is_as_good = all(mine <= theirs + 1 for mine, theirs in zip(own_groups, best_groups, strict=True))
        return own if is_as_good and (failures, of_service - 1) <= best_rank[:2] else best

    def _confirm(self, task: Task, reusable: ReusableResources | None) -> None:
        info = self._nodes.get(task.node_id)
        if info is None:
            self.result.unplaced[task.id] = self._failure({}, lacks_room=False)
            return
        held = reusable if reusable is not None and reusable.node_id == info.id else None
        refused_by = self._failed_filter(info.freed(held) if held else info)
        if refused_by is None:
            self._assign(task, info, held)
        else:
            self.result.unplaced[task.id] = self._failure({refused_by: [info]}, lacks_room=self._lacks_room(info))

    def _assign(self, task: Task, info: NodeInfo, reusable: ReusableResources | None) -> None:
        given = info.charge(self._requirements, reusable)
        self.result.assigned[task.id] = info.id
        if given:
            self.result.given[task.id] = given
        for tree in self._trees.values():
            tree.record_placement(info)

    def _predecessor_node(self, reusable: ReusableResources | None) -> NodeInfo | None:
        """Return the node of the task being replaced if the new task passes the scheduler filters there once it reuses the old
        task's resources. Otherwise return None.
        """
        info = self._nodes.get(reusable.node_id) if reusable else None
        if info is None or reusable is None or self._failed_filter(info.freed(reusable)) is not None:
            return None
        return info

    def _spread_tree(self, path_rank: int) -> SpreadTree:
        """Return the tree that groups the nodes by spread placement preferences, building it on first use."""
        if path_rank not in self._trees:
            self._trees[path_rank] = SpreadTree(self._spread, self._nodes, partial(self._accepts, path_rank))
        return self._trees[path_rank]

    def _accepts(self, path_rank: int, info: NodeInfo) -> bool:
        return self._is_within(path_rank, info) and self._failed_filter(info) is None

    def _failed_filter(self, info: NodeInfo) -> Filter | None:
        return first_failed_filter(self._filters, self._requirements, info)

    def _failure_on_all_nodes(self) -> PlacementFailure:
        """Return the reason why no node accepts another task. It is cached, because capacity only shrinks while a group is
        placed.
        """
        if self._exhausted is None:
            nodes = self._nodes.all()
            refusals: dict[Filter, list[NodeInfo]] = {}
            for info in nodes:
                if (each := self._failed_filter(info)) is not None:
                    refusals.setdefault(each, []).append(info)
            self._exhausted = self._failure(refusals, lacks_room=any(map(self._lacks_room, nodes)))
        return self._exhausted

    def _lacks_room(self, info: NodeInfo) -> bool:
        return all(each.about_usage or each.check(self._requirements, info) for each in self._filters)

    def _failure(self, refusals: Mapping[Filter, Sequence[NodeInfo]], *, lacks_room: bool) -> PlacementFailure:
        """Build SwarmKit's "no suitable node" message with details, listing the filter that rejected the most nodes first."""
        if not refusals:
            return PlacementFailure(NO_NODE, "no suitable node (no nodes are available)", lacks_room)
        ordered = sorted(refusals.items(), key=lambda item: (-len(item[1]), item[0].code))
        reasons = "; ".join(each.explain(len(refused)) for each, refused in ordered)
        lacking = "; ".join(
            filter(None, (describe_shortfall(each.code, self._requirements, refused) for each, refused in ordered))
        )
        code = ordered[0][0].code if len(ordered) == 1 else NO_NODE
        return PlacementFailure(code, f"no suitable node ({reasons}){f': {lacking}' if lacking else ''}", lacks_room)
