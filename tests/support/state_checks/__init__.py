"""Invariant checks for a state and for a transition between two states.

The tests and the simulator run them after each commit. Each violation is reported as a message. Only the engine's decisions are
checked: a node that crashes, fails or disappears is not a violation.
"""

from __future__ import annotations

from collections.abc import Iterator

from stackd.base.ids import NodeId
from stackd.base.levels import FEATURE_LEVEL, required_level
from stackd.engine.schedule.node_info import shared_listeners
from stackd.engine.slots.nodes.task_moves import is_move_replacement
from stackd.engine.slots.readiness import is_running_and_healthy
from stackd.engine.slots.rollout_state import update_config_of
from stackd.engine.slots.slots import DesiredSpec, accepts_tasks, is_live, is_unplaceable, slots_of, task_eviction_reason
from stackd.engine.state.indexes.ledger import UNUSED, Listener, Usage, charge_of, listeners
from stackd.engine.state.model import Service, Task
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import ACTIVE, Availability, NodeState
from stackd.engine.state.view import TABLE_OF, View
from stackd.spec.stack import UpdateOrder
from tests.support.state_checks.allocation import check_allocation, check_placements
from tests.support.state_checks.services import check_services


def check_state(view: View) -> list[str]:
    """Return the invariant violations in a state."""
    return [
        *_check_references(view),
        *_check_slots(view),
        *_check_listeners(view),
        *_check_ledger(view),
        *check_allocation(view),
        *_check_levels(view),
    ]


def _check_levels(view: View) -> Iterator[str]:
    """Check that no stored record uses a feature above the cluster's feature level, which is what all managers support."""
    level = view.cluster.feature_level if view.cluster is not None else 1
    if level == FEATURE_LEVEL:
        return
    for kind, table in TABLE_OF.items():
        for row in getattr(view, table).values():
            if required_level(row).level > level:
                required = required_level(row).level
                yield f"{kind.__name__} {row.key} needs feature level {required}, but the cluster is at level {level}"


def _check_references(view: View) -> Iterator[str]:
    for service in view.services.values():
        if service.spec not in view.specs:
            yield f"{service.name} references the missing spec {service.spec}"
        elif service.previous is not None and service.previous.spec not in view.specs:
            yield f"the previous spec {service.previous.spec} of {service.name} is missing"
        elif service.submitted.spec not in view.specs:
            yield f"the pending spec {service.submitted.spec} of {service.name} is missing"
    for record in view.replica_containers.values():
        if record.service_id not in view.services:
            yield f"the containers of replica {record.key} belong to a missing service"
        elif any(container.spec not in view.specs for container in record.containers):
            yield f"the spec of a container of replica {record.key} is missing"
    for task in view.tasks.values():
        if task.service_id not in view.services:
            yield f"task {task.id} belongs to the service {task.service_id}, which is missing"
        if task.spec not in view.specs:
            yield f"task {task.id} references the missing spec {task.spec}"
        if TaskState.ASSIGNED <= view.status_of(task.id).state <= TaskState.RUNNING and not task.node_id:
            yield f"task {task.id} is assigned to no node"
    for revision in view.revisions.values():
        manifests = [view.manifests.get(digest) for digest in revision.manifests]
        if any(row is None or any(one.spec not in view.specs for one in row.stack.services) for row in manifests):
            yield f"revision {revision.id} references a missing manifest or spec"
    for status in view.statuses.values():
        if status.id not in view.tasks:
            yield f"a status exists for the missing task {status.id}"


def _check_slots(view: View) -> Iterator[str]:
    """Check that each replica slot has at most one task that should be running, plus one during a start-first update and one
    while the replica moves to another node.
    """
    for service in view.services.values():
        for key, slot in slots_of(view, service).items():
            free = [task for task in slot.live if not slot.is_held(task) and task.desired is not TaskState.READY]
            rollout = view.rollouts.get(service.id)
            updates = rollout is not None or update_config_of(service, rollout).order is UpdateOrder.START_FIRST
            moves = any(is_move_replacement(task) for task in slot.live)
            if len(free) > 1 + updates + moves:
                yield f"slot {key} of {service.name} has {len(free)} tasks that should run"


def _check_listeners(view: View) -> Iterator[str]:
    """Check that no two starting or running tasks use the same published port on a node.

    Replicas of one service may share an ingress-mode port and count once, even if the node has stopped supporting port sharing
    since they were scheduled.
    """
    for node in view.nodes.values():
        held: dict[Listener, set[str]] = {}
        for task in view.tasks_of_node(node.id):
            row = view.specs.get(task.spec)
            if row is None or not TaskState.STARTING <= view.status_of(task.id).state <= TaskState.RUNNING:
                continue
            shared = shared_listeners(row.spec)
            for listener in listeners(row.spec):
                held.setdefault(listener, set()).add(task.service_id if listener in shared else task.id)
        for (protocol, port), holders in held.items():
            if len(holders) > 1:
                yield f"node {node.id} has {len(holders)} tasks on port {port}/{protocol}"


def _check_ledger(view: View) -> Iterator[str]:
    """Check that the incrementally tracked resource usage of each node matches a recount of all tasks."""
    counted: dict[NodeId, Usage] = {}
    for task in view.tasks.values():
        charge = charge_of(task, view.statuses.get(task.id), view.specs)
        if charge is not None:
            counted[charge.node_id] = counted.get(charge.node_id, UNUSED).plus(charge)
    for node in view.nodes.values():
        if view.ledger.usage(node.id) != counted.get(node.id, UNUSED):
            yield f"the recorded resource usage of node {node.id} does not match its tasks"


def check_transition(old: View, new: View) -> list[str]:
    """Return the invariant violations in the transition from one state to the next."""
    return [
        *_check_monotonic(old, new),
        *_check_assignments(old, new),
        *_check_parallelism(old, new),
        *check_placements(old, new),
        *check_services(old, new),
    ]


def _check_monotonic(old: View, new: View) -> Iterator[str]:
    if new.now < old.now:
        yield "cluster time went backwards"
    for before in old.tasks.values():
        after = new.tasks.get(before.id)
        if after is None:
            continue
        if after.desired < before.desired and before.stranded is None:
            yield f"the desired state of task {before.id} fell from {before.desired.word} to {after.desired.word}"
        if before.node_id and after.node_id != before.node_id:
            yield f"task {before.id} moved from node {before.node_id} to {after.node_id}"
        if after.spec != before.spec or after.slot != before.slot:
            yield f"the spec or slot of task {before.id} changed"
    for status in old.statuses.values():
        later = new.statuses.get(status.id)
        if later is not None and later.state < status.state:
            yield f"task {status.id} went back from {status.state.word} to {later.state.word}"


def _check_assignments(old: View, new: View) -> Iterator[str]:
    for task in new.tasks.values():
        was = old.status_of(task.id).state
        now = new.status_of(task.id).state
        if was >= TaskState.ASSIGNED or not TaskState.ASSIGNED <= now <= TaskState.RUNNING:
            continue
        node = new.nodes.get(task.node_id)
        status = new.node_statuses.get(task.node_id)
        if node is None or status is None or status.state is not NodeState.READY:
            yield f"task {task.id} was assigned to node {task.node_id}, which is not ready"
        elif node.availability is not Availability.ACTIVE:
            yield f"task {task.id} was assigned to node {task.node_id}, which is set to {node.availability}"


def _check_parallelism(old: View, new: View) -> Iterator[str]:
    """Check that a rolling update takes down at most `parallelism` replicas at once.

    Tasks stopped for other reasons (scaling, eviction, removal, a service halted by an internal error) do not count.
    """
    for service in new.services.values():
        taken = _slots_taken_down(old, new, service)
        if not taken:
            continue
        config = update_config_of(service, new.rollouts.get(service.id))
        width = config.parallelism or len(slots_of(new, service))
        moving = _slots_in_transition(old, new, service)
        if moving > width:
            yield f"{moving} slots of {service.name} are being updated at once, but the parallelism is {width}"


def _slots_taken_down(old: View, new: View, service: Service) -> int:
    """Count the slots in which a state transition stopped a running task before its replacement was running."""
    rollout = new.rollouts.get(service.id)
    if service.removing or rollout is None or rollout.state not in ACTIVE:
        return 0
    return sum(
        any(_was_replaced(old, new, task) for task in slot.tasks)
        and not any(new.status_of(task.id).state is TaskState.RUNNING for task in slot.live)
        for slot in slots_of(new, service).values()
    )


def _was_replaced(old: View, new: View, task: Task) -> bool:
    """Return True if a state transition stopped a ready task that was no canary, and was not being evicted from its node."""
    before = old.tasks.get(task.id)
    if before is None or task.is_canary or not is_live(before) or task.desired is not TaskState.SHUTDOWN:
        return False
    return not task_eviction_reason(new, task) and is_running_and_healthy(new, task)


def _slots_in_transition(old: View, view: View, service: Service) -> int:
    """Count the replica slots whose new task was allowed to start by the rolling updater but is not running yet.

    Tasks of a superseded update, tasks that had no node, and slots of a global service whose node accepts no more tasks are
    ignored.
    """
    moving: set[tuple[int, NodeId]] = set()
    wanted = DesiredSpec(view, service)
    for key, slot in slots_of(view, service).items():
        for task in slot.live if accepts_tasks(view, service, wanted.spec, key) else ():
            state = view.status_of(task.id).state
            released = task.replaces and not slot.is_held(task) and state < TaskState.RUNNING
            if released and wanted.is_up_to_date(task) and not is_unplaceable(old, task):
                moving.add(key)
    return len(moving)
