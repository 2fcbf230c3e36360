"""Stranded tasks: those that were running when their node fell silent, and that nothing has replaced yet (semantics 14).

Silence doesn't tell a dead host from a stopped daemon. So such a task is evicted and counts as missing, like any task of a node
that is down. But until another takes its place, it gets the traffic that no other replica can take, and is adopted if its node
returns with it. Adoption is the only case in which a desired state falls. The node never sees that, because it has had no
session since the eviction.

Keeping the node up while its host answers would let a host that boots without its daemon keep its share of the requests.
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from stackd.base.ids import NodeId, TaskId
from stackd.engine.slots.nodes.orphans import orphaned_at
from stackd.engine.slots.rollout_state import current_rollout
from stackd.engine.slots.slot_set import SlotSet, task_name
from stackd.engine.slots.slots import is_live, spec_of, task_eviction_reason
from stackd.engine.slots.volumes.locations import has_own_data
from stackd.engine.state.dirty import Dirty, slot_key
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Service, Task
from stackd.engine.state.status import Volume
from stackd.engine.state.task_state import Stranded, TaskState
from stackd.engine.state.values import ACTIVE, Availability, NodeState
from stackd.engine.state.view import View
from stackd.engine.state.volumes.persistent_volumes import writable_mounts
from stackd.engine.state.volumes.task_data import is_pinned


def may_strand(view: View, task: Task) -> bool:
    """Return True if a task that is being evicted may go on serving. A fenced task is stopped by its own node."""
    node = view.node_statuses.get(task.node_id)
    is_silent = node is not None and node.state is NodeState.DOWN and not node.is_unhealthy
    return is_silent and _runs_as_desired(view, task) and not task.is_canary and not spec_of(view, task.spec).fence


def is_tied_to_node(view: View, task: Task) -> bool:
    """Return True if a replica has data on its node: data that pins it, or a mount to which a constraint pins it."""
    row = view.specs.get(task.spec)
    if row is None or not task.slot:
        return False
    return bool(is_pinned(view, task) or (row.spec.placement.constraints and writable_mounts(row.spec)))


def review_tasks_on_down_nodes(draft: Draft, dirty: Dirty) -> None:
    """Give up the stranded tasks that were superseded, and decide which of the others get traffic."""
    affected = [service.id for service in draft.services.values()] if draft.changed(Volume) else dirty.services
    for service_id in affected:
        tasks, service = draft.stranded_tasks(service_id), draft.services.get(service_id)
        if not tasks or service is None:
            continue
        is_served = any(_runs_as_desired(draft, task) for task in draft.each_task_of_service(service_id))
        for task in tasks:
            stranded = None if _is_superseded(draft, service, task) else Stranded.IDLE if is_served else Stranded.SERVING
            if stranded is task.stranded:
                continue
            draft.put(replace(task, stranded=stranded))
            node = draft.node_statuses.get(task.node_id)
            if node is not None and orphaned_at(node) <= draft.now:
                draft.more[service_id] = None  # it was spared only while it served
            if node is not None and node.host_answers:  # see `silent_peers`
                draft.more |= dict.fromkeys(one.service_id for one in (*draft.waiting_tasks(), *draft.replacement_tasks()))


def adopt_stranded(draft: Draft, node_id: NodeId, running: Iterable[TaskId]) -> None:
    """Put the stranded tasks that a returning node still runs back into their slots, and give up its others.

    This must be part of the node's registration, because the node is sent its assignments right afterwards.
    """
    alive = set(running)
    stranded = [task for task in draft.tasks_of_node(node_id) if task.stranded is not None]
    for task in sorted(stranded, key=lambda task: (-task.version, task.id)):
        service = draft.services.get(task.service_id)
        draft.put(replace(task, stranded=None))
        if service is None or task.id not in alive or not _may_adopt(draft, service, task):
            continue
        slots, reason = SlotSet(draft, service, {slot_key(task)}), "the node is back, and its task is still running"
        for other in _rivals(draft, task):
            slots.remove(other, reason)
        slots.change(task, reason, desired=TaskState.RUNNING, why_stopped="")
        draft.event("task.adopted", task_name(service, task), reason, stack=service.stack)


def _may_adopt(view: View, service: Service, task: Task) -> bool:
    """Return True if the task is what its slot is waiting for, or if an update can still replace it.

    An update keeps its order, and stops the task only once the new one is prepared. None is started for a task that other
    replicas stand in for, because its failure would roll them back too.
    """
    if _is_superseded(view, service, task) or task_eviction_reason(view, task):
        return False
    wanted = {other.spec for other in _rivals(view, task) if is_live(other)} or {service.spec}
    if wanted == {task.spec}:
        return True
    rollout = current_rollout(view, service)
    if rollout is None:
        return task.stranded is Stranded.SERVING
    return rollout.state in ACTIVE


def _is_superseded(view: View, service: Service, task: Task) -> bool:
    """Return True if a stranded task is no longer wanted, or if its slot or its data has gone to another task.

    A task that writes to a mount gives way as soon as its replacement has a node, because the storage may be shared.
    """
    node = view.nodes.get(task.node_id)
    if node is None or node.availability is Availability.DRAIN or task.desired is not TaskState.SHUTDOWN:
        return True
    if view.status_of(task.id).state is not TaskState.RUNNING or not has_own_data(view, service, task):
        return True
    writes = writable_mounts(spec_of(view, task.spec))
    return any(
        _runs_as_desired(view, other) or (writes and is_live(other) and view.status_of(other.id).state >= TaskState.ASSIGNED)
        for other in _rivals(view, task)
    )


def _rivals(view: View, task: Task) -> list[Task]:
    """Return the other tasks of a stranded task's slot that are live or newer, except canaries, which run beside it."""
    others = view.tasks_in_slots(task.service_id, {slot_key(task)})
    return [other for other in others if (is_live(other) or other.version > task.version) and not other.is_canary]


def _runs_as_desired(view: View, task: Task) -> bool:
    return task.desired is TaskState.RUNNING and view.status_of(task.id).state is TaskState.RUNNING
