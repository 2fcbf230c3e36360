"""Slots and read-only queries about their tasks (semantics 4). A slot holds the successive tasks of one replica.

A replicated service has slots 1..N, and a global service has one slot per node. Only the orchestrators, the restart logic and
the updater change them.
"""

from __future__ import annotations

from collections.abc import Iterable
from operator import attrgetter

from stackd.base.ids import NodeId, SpecDigest
from stackd.engine.slots.capacity import still_fits
from stackd.engine.slots.fence import fence_end
from stackd.engine.slots.lost_writers import open_database
from stackd.engine.slots.restart_policy import may_restart
from stackd.engine.state.dirty import GLOBAL_MODES, Scope, SlotKey, slot_key
from stackd.engine.state.draft import Draft
from stackd.engine.state.mirrors.tasks import is_deposed, mirror_eviction_reason
from stackd.engine.state.model import Node, Service, SpecRow, Task
from stackd.engine.state.nodes.constraints import matches
from stackd.engine.state.status import NodeStatus
from stackd.engine.state.task_state import SELF_TERMINATED, TaskState, is_terminal
from stackd.engine.state.values import HOST_SHUTDOWN, Availability, NodeState
from stackd.engine.state.view import View
from stackd.spec.stack import TaskSpec, UpdateOrder
from stackd.spec.stack.digest import without_placement


class Slot:
    """All stored tasks of one slot, oldest first. `live` holds those that should run now or later ("runnable" in SwarmKit)."""

    __slots__ = ("key", "live", "tasks")

    def __init__(self, key: SlotKey, tasks: Iterable[Task] = ()) -> None:
        self.key = key
        self._set_tasks(tasks)

    def put(self, task: Task) -> None:
        """Add a task to the slot, or replace it with its latest version."""
        self._set_tasks([task, *(other for other in self.tasks if other.id != task.id)])

    def _set_tasks(self, tasks: Iterable[Task]) -> None:
        self.tasks = sorted(tasks, key=_AGE)
        self.live = [task for task in self.tasks if task.desired <= TaskState.COMPLETE]

    @property
    def latest(self) -> Task:
        """Return the replica slot's newest task that is not marked for removal, or the newest task if all are.

        A replacement that was removed before it started says nothing about the replica's state.
        """
        return next((task for task in reversed(self.tasks) if task.desired is not TaskState.REMOVE), self.tasks[-1])

    def is_held(self, task: Task) -> bool:
        """Return True if the task was created ahead of its turn in a rolling update and waits in the READY state for the
        updater to start it.

        The replacement of a task that is moving to another node never waits for the updater.
        """
        if task.desired is not TaskState.READY or task.order is UpdateOrder.START_FIRST:
            return False
        return task.gate is None or any(task.replaces == other.id for other in self.live)


_AGE = attrgetter("version", "id")


def is_live(task: Task) -> bool:
    return task.desired <= TaskState.COMPLETE


def is_running(view: View, task: Task) -> bool:
    return view.status_of(task.id).state is TaskState.RUNNING


def is_unplaceable(view: View, task: Task) -> bool:
    """Return True if no node or address was found for the task. A task that was just created hasn't been tried yet."""
    status = view.status_of(task.id)
    return bool(status.reason) and status.state < TaskState.ASSIGNED


def slots_of(view: View, service: Service, scope: Scope = None) -> dict[SlotKey, Slot]:
    """Return the service's replica slots that have at least one stored task, sorted by slot number or node ID. `scope` limits
    the result to the given slots; None means all.
    """
    if scope is None:
        return group_by_slot(view.tasks_of_service(service.id))
    return group_by_slot(view.tasks_in_slots(service.id, scope))


def group_by_slot(tasks: list[Task]) -> dict[SlotKey, Slot]:
    """Group the tasks of one service by replica slot, sorted by slot number or, for a global service, by node ID."""
    by_slot: dict[SlotKey, list[Task]] = {}
    for task in tasks:
        by_slot.setdefault(slot_key(task), []).append(task)
    return {key: Slot(key, by_slot[key]) for key in sorted(by_slot)}


def nodes_in(view: View, scope: Scope) -> list[Node]:
    """Return the nodes, sorted by ID, on which a global service needs reconciling: those named by the slot keys in `scope`, or
    all nodes if it is None.
    """
    if scope is None:
        return sorted(view.nodes.values(), key=lambda node: node.id)
    return [node for _, node_id in sorted(scope) if (node := view.nodes.get(node_id)) is not None]


def with_transitioning_slots(view: View, service: Service, scope: Scope) -> Scope:
    """Return the slots to reconcile (`scope`) plus those in which a task is replacing another or waiting to start."""
    if scope is None:
        return None
    pulling = (task for task in view.tasks_without_image() if task.service_id == service.id)
    return scope | {slot_key(task) for task in (*view.transitioning_tasks(service.id), *pulling)}


def is_finished(view: View, slot: Slot) -> bool:
    """Return True if the slot's last task has ended or is stopping, and the restart policy allows no restart.

    Such a slot counts as filled, and only an update replaces its task.
    """
    latest = slot.latest
    return not (slot.live or latest.desired is TaskState.REMOVE or may_restart(view, latest) or never_started(view, latest))


def never_started(view: View, task: Task) -> bool:
    """Return True if a task of a global service was stopped before it ever started on its node.

    When the node accepts tasks again, the next task is a first attempt, regardless of the restart policy.
    """
    status = view.status_of(task.id)
    return not task.slot and status.state is TaskState.SHUTDOWN and status.exit_code is None and not status.running_at


def still_stopping(view: View, slot: Slot) -> Task | None:
    """Return the stopping task that a new task of the same replica must wait for, or None. If there are several, prefer those
    that had started, then the newest.
    """
    stopping = [task for task in slot.tasks if not is_live(task) and not is_down(view, task)]
    return max(reversed(stopping), key=lambda task: view.status_of(task.id).state >= TaskState.STARTING, default=None)


def is_down(view: View, task: Task) -> bool:
    """Return True if the task can be treated as stopped: it has ended, was stopped before it was assigned, or is on a node that
    is down or removed.

    If the task must never run twice at once, an unreachable node must also have had time to stop it. A database on a
    file server needs its node's word, or a user's (`lost_writers`).
    """
    state = view.status_of(task.id).state
    if state < TaskState.ASSIGNED and not is_live(task):
        return True
    if not is_terminal(state) and (not is_lost(view, task) or open_database(view, task) is not None):
        return False
    return view.has_passed(fence_end(view, task))


def has_completed(view: View, task: Task) -> bool:
    """Return True if the task is a successfully completed run of a job.

    A task marked for removal does not count, even if it finished before it could be stopped.
    """
    counts = task.iteration and task.desired is not TaskState.REMOVE
    return bool(counts) and view.status_of(task.id).state is TaskState.COMPLETE


def is_lost(view: View, task: Task) -> bool:
    """Return True if the task's node is down or removed or has lost its mirror, and the engine no longer waits for the task
    to stop.
    """
    if not task.node_id:
        return False
    if is_deposed(view, task) and not spec_of(view, task.spec).fence:
        return True
    status = view.node_statuses.get(task.node_id)
    if status is None:
        return True
    return status.state is NodeState.DOWN and not is_shutting_down(status) and not _may_still_run(view, status, task)


def is_only_silent(view: View, node_id: NodeId) -> bool:
    """Return True if a node is down, but may still serve: its host answers, and no user has given it up by draining it."""
    node, status = view.nodes.get(node_id), view.node_statuses.get(node_id)
    return status is not None and status.host_answers and node is not None and node.availability is not Availability.DRAIN


def is_shutting_down(status: NodeStatus) -> bool:
    """Return True if a node is stopping its tasks for a shutdown of its host. It confirms each stop, as a drained node does."""
    return status.trouble == HOST_SHUTDOWN.reason


def _may_still_run(view: View, status: NodeStatus, task: Task) -> bool:
    """Return True if a task that must never run twice at once may still be running on a node that was marked down for a fault,
    such as an unresponsive dockerd.

    The agent there is still connected but cannot stop tasks, so no timeout helps: only the node can confirm that the task has
    ended.
    """
    has_fault = bool(status.trouble) and not is_shutting_down(status)
    return status.state is NodeState.DOWN and has_fault and spec_of(view, task.spec).fence


def node_condition(view: View, node_id: NodeId) -> str:
    """Return the problem, such as an unresponsive dockerd, that moves tasks off a node whose agent is still connected, or
    "".
    """
    status = view.node_statuses.get(node_id)
    return status.trouble if status is not None else ""


def node_eviction_reason(view: View, node_id: NodeId) -> str:
    """Return the reason why all tasks must leave a node, or "". Paused, unknown and disconnected nodes keep their tasks."""
    return _eviction_reason(view.nodes.get(node_id), view.node_statuses.get(node_id))


def begins_eviction(draft: Draft, node_id: NodeId) -> bool:
    """Return True if the uncommitted changes give a node a new reason to lose all its tasks."""
    before = _eviction_reason(draft.former(Node, node_id), draft.former(NodeStatus, node_id))
    return node_eviction_reason(draft, node_id) not in ("", before)


def _eviction_reason(node: Node | None, status: NodeStatus | None) -> str:
    if node is None or status is None:
        return "the node was removed"
    if status.state is NodeState.DOWN and is_shutting_down(status):
        return status.trouble
    if status.state is NodeState.DOWN:
        return f"the node is unhealthy: {status.trouble}" if status.trouble else "the node is down"
    return "the node is being drained" if node.availability is Availability.DRAIN else ""


def is_planned_eviction(view: View, task: Task) -> bool:
    """Return True if a task that must leave its node does so because of an operator's action, such as a drain, a reboot or a
    changed label, and not because it or its node has failed.
    """
    status = view.node_statuses.get(task.node_id)
    if status is None or view.status_of(task.id).state in SELF_TERMINATED:
        return False
    return is_shutting_down(status) or not (status.state is NodeState.DOWN or status.trouble)


def is_paused(view: View, node_id: NodeId) -> bool:
    """Return True if the node's availability is "pause": it gains and loses no tasks, even if its labels change."""
    node = view.nodes.get(node_id)
    return node is not None and node.availability is Availability.PAUSE


def task_eviction_reason(view: View, task: Task) -> str:
    """Return the reason why a task must leave its node, or "" if it may stay (semantics 14).

    All tasks leave a down, drained or removed node. On an active node, a task also leaves if the node cannot start it, no
    longer satisfies its constraints, or no longer has enough resources. A task's mirror can need it to stop on any node.
    """
    if not task.node_id:
        return ""
    if reason := node_eviction_reason(view, task.node_id):
        status = view.node_statuses.get(task.node_id)
        return "" if status is not None and _may_still_run(view, status, task) else reason
    if reason := mirror_eviction_reason(view, task):
        return reason
    if is_paused(view, task.node_id):
        return ""
    if (condition := node_condition(view, task.node_id)) and task.slot and view.status_of(task.id).state < TaskState.RUNNING:
        return f"the node cannot start the task: {condition}"
    if not node_matches(view, spec_of(view, task.spec), task.node_id):
        return "the node no longer satisfies the task's constraints"
    return "" if still_fits(view, task) else "the node no longer has enough resources for the task"


class DesiredSpec:
    """The desired task spec of a service, with cached comparisons against other specs."""

    def __init__(self, view: View, service: Service) -> None:
        self._view = view
        self._digest = service.spec
        self.spec = spec_of(view, service.spec)
        self._only_placement_differs: dict[SpecDigest, bool] = {}

    def is_up_to_date(self, task: Task) -> bool:
        """Return True if the task needs no update (semantics 8).

        It has the desired spec, or its spec differs only in placement and its node satisfies the new constraints.
        """
        if task.spec == self._digest:
            return True
        return self._differs_in_placement_only(task.spec) and self._node_matches(task.node_id)

    def _differs_in_placement_only(self, digest: SpecDigest) -> bool:
        known = self._only_placement_differs.get(digest)
        if known is None:
            row = self._view.specs.get(digest)
            known = row is not None and without_placement(row.spec) == without_placement(self.spec)
            self._only_placement_differs[digest] = known
        return known

    def _node_matches(self, node_id: NodeId) -> bool:
        return node_matches(self._view, self.spec, node_id)


def node_matches(view: View, spec: TaskSpec, node_id: NodeId) -> bool:
    """Return True if the node exists and satisfies the placement constraints of `spec`."""
    node = view.nodes.get(node_id)
    status = view.node_statuses.get(node_id)
    return node is not None and status is not None and matches(spec.placement.constraints, node, status)


def accepts_tasks(view: View, service: Service, spec: TaskSpec, slot: SlotKey) -> bool:
    """Return True if the slot may get a new task.

    Replicated slots always may. The slot of a global service may if its node is active and satisfies the constraints.
    """
    if service.settings.mode not in GLOBAL_MODES:
        return True
    node_id = slot[1]
    node = view.nodes.get(node_id)
    active = node is not None and node.availability is Availability.ACTIVE and not node_condition(view, node_id)
    return active and not node_eviction_reason(view, node_id) and node_matches(view, spec, node_id)


def spec_of(view: View, digest: SpecDigest) -> TaskSpec:
    """Return the task spec with the given digest. Raises LookupError if it is missing, which suspends reconciliation of the
    service.
    """
    row: SpecRow | None = view.specs.get(digest)
    if row is None:
        raise LookupError(f"spec {digest} is not in the state")
    return row.spec
