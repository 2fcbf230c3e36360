"""Optional rebalancing of running tasks, a few at a time, after a node joins or recovers.

A task is moved only if its node has at least two more tasks of the service than an eligible node. The new task must be running
before the old one is stopped. The target node must have been ready for a while, so a flapping node causes no moves. A failed
move is not retried.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from stackd.base.ids import NodeId
from stackd.base.time import SECOND, Duration, after
from stackd.engine.schedule.filters import applicable_filters, first_failed_filter
from stackd.engine.schedule.host_groups import HostGroups
from stackd.engine.schedule.host_ties import has_files_outside_volumes, may_have_data, may_spread
from stackd.engine.schedule.node_info import NodeInfo, TaskRequirements
from stackd.engine.schedule.node_set import NodeSet
from stackd.engine.schedule.path_ranks import rank_by_paths
from stackd.engine.schedule.replica_balance import IMBALANCE_MIN
from stackd.engine.slots.nodes.task_moves import is_move_replacement, last_move_attempt, move_task
from stackd.engine.slots.ordering.members import members_of
from stackd.engine.slots.rollout_state import active_rollout
from stackd.engine.slots.slot_set import SlotSet, task_name
from stackd.engine.slots.slots import DesiredSpec, Slot, is_live, slots_of
from stackd.engine.state.dirty import Dirty
from stackd.engine.state.draft import Draft
from stackd.engine.state.faults import Guard
from stackd.engine.state.model import Service, Task
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.volumes.persistent_volumes import persistent_volumes
from stackd.engine.state.volumes.task_data import is_pinned
from stackd.engine.update.rule import spare_members
from stackd.spec.stack import ServiceMode

NODE_READY_DELAY = Duration(30 * SECOND)
"""Time for which a node must be ready before tasks are moved to it."""


def rebalance(draft: Draft, dirty: Dirty, guard: Guard) -> None:
    """Start moving tasks from the most loaded nodes to less loaded ones, up to the cluster's limit on concurrent rebalancing
    moves.
    """
    most = draft.cluster.rebalance_tasks if draft.cluster is not None else 0
    if not most:
        return
    budget = most - sum(is_move_replacement(task) and is_live(task) for task in draft.replacement_tasks())
    accounts: NodeSet | None = None
    for service in _candidates(draft, dirty):
        if budget <= 0 or draft.full:
            return
        accounts = accounts or NodeSet(draft)
        move = _ServiceRebalancer(draft, service, accounts)
        guard(service.id, move.begin)
        budget -= move.begun


def _candidates(draft: Draft, dirty: Dirty) -> Iterator[Service]:
    """Yield the services whose tasks may be rebalanced across nodes: among those being reconciled, or among all services if
    cluster capacity has changed.
    """
    services = list(draft.services.values()) if dirty.capacity_changed else map(draft.services.get, list(dirty.services))
    ties = HostGroups(draft)
    yield from (one for one in services if one is not None and _can_rebalance(draft, one) and not ties.group_of(one))


def _can_rebalance(draft: Draft, service: Service) -> bool:
    """Return True if a replicated service's tasks may be moved to other nodes to even out the load.

    They may not if it has persistent volumes, a tie to its host in Compose's dialect, or spread preferences, must
    never run two copies of a task, is being updated or removed, or was halted by an internal error.
    """
    row = draft.specs.get(service.spec)
    if row is None:
        return False
    if row.spec.lifecycle and not may_spread(draft, service, row.spec):
        return False
    return (
        not row.spec.fence
        and not row.spec.network_of
        and not persistent_volumes(row.spec)
        and not row.spec.placement.spread
        and service.settings.mode is ServiceMode.REPLICATED
        and not service.removing
        and not service.frozen
        and active_rollout(draft, service) is None
        and spare_members(members_of(draft, service)) > 0
    )


class _ServiceRebalancer:
    """Finds one task of a service that should move to a less loaded node, and starts the move."""

    def __init__(self, draft: Draft, service: Service, accounts: NodeSet) -> None:
        self._draft = draft
        self._service = service
        self._accounts = accounts
        self._wanted = DesiredSpec(draft, service)
        self._requirements = TaskRequirements.of(self._wanted.spec, service=service)
        self._filters = applicable_filters(self._requirements)
        self._path_ranks = rank_by_paths(draft, service, self._wanted.spec)
        self.begun = False

    def begin(self) -> None:
        self._accounts.start_group(self._service, self._service.spec)
        nodes = self._accounts.all()
        counts = Counter({info.id: info.tasks_of_service for info in nodes})
        counts.subtract(self._leaving())
        target = min((counts[info.id] for info in nodes if self._accepts_task(info)), default=None)
        if target is None:
            return
        for node_id, count in sorted(counts.items(), key=lambda item: (-item[1], item[0])):
            if count - target < IMBALANCE_MIN:
                return
            if (found := self._movable(node_id)) is not None:
                self._move(*found)
                return

    def _leaving(self) -> list[NodeId]:
        """Return the nodes of the service's tasks that are already being moved."""
        movers = [
            task for task in self._draft.transitioning_tasks(self._service.id) if is_move_replacement(task) and is_live(task)
        ]
        old = (self._draft.tasks.get(task.replaces) for task in movers)
        return [task.node_id for task in old if task is not None and is_live(task)]

    def _accepts_task(self, info: NodeInfo) -> bool:
        """Return True if a task may be moved to this node now: it passes the scheduler filters, is behind no blocked
        path, and has been ready for NODE_READY_DELAY. If only the delay is missing, schedule another check.
        """
        if info.id in self._path_ranks or first_failed_filter(self._filters, self._requirements, info) is not None:
            return False
        settled = after(info.status.at, NODE_READY_DELAY)
        self._draft.wake(settled, self._service.id)
        return settled <= self._draft.now

    def _movable(self, node_id: NodeId) -> tuple[Slot, Task] | None:
        """Return a task of the service that rebalancing may move off the node, with its replica slot, or None. It must be
        running, up to date, not being replaced, and without an earlier attempt to move it.
        """
        for slot in reversed(slots_of(self._draft, self._service).values()):
            live = slot.live
            task = live[0] if len(live) == 1 and live[0].node_id == node_id else None
            if task is None or not self._wanted.is_up_to_date(task) or task.gate is not None or task.replaces:
                continue
            if is_pinned(self._draft, task):
                continue
            if self._wanted.spec.lifecycle and self._would_lose_files(task):
                continue
            if self._draft.status_of(task.id).state is TaskState.RUNNING and last_move_attempt(slot, task) is None:
                return slot, task
        return None

    def _would_lose_files(self, task: Task) -> bool:
        return may_have_data(self._draft, task) or has_files_outside_volumes(self._draft, self._service, task.node_id)

    def _move(self, slot: Slot, task: Task) -> None:
        move_task(SlotSet(self._draft, self._service, {slot.key}), slot, task, task.restarts, "rebalanced")
        name = task_name(self._service, task)
        self._draft.event("task.rebalanced", name, "moving the task to a node with fewer tasks", stack=self._service.stack)
        self.begun = True
