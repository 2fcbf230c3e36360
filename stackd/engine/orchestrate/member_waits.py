"""The drains and updates that wait for missing members (design/volumes). Each asks `update.rule`."""

from __future__ import annotations

from collections.abc import Iterator

from stackd.base.ids import NodeId, ServiceId
from stackd.engine.slots.ordering.members import Member, Members, members_of, names_of
from stackd.engine.slots.rollout_state import active_rollout
from stackd.engine.slots.slots import DesiredSpec, is_live, is_unplaceable, node_eviction_reason, node_matches, spec_of
from stackd.engine.state.dirty import Dirty
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Service, Task
from stackd.engine.state.services.member_groups import peers_of
from stackd.engine.state.values import NodeState
from stackd.engine.state.view import View
from stackd.engine.state.volumes.task_data import is_pinned
from stackd.engine.update.rollout import put_rollout
from stackd.engine.update.rule import awaited_members, spare_members


def members_holding_eviction(view: View, service: Service, task: Task) -> list[Member]:
    """Return the missing members for which a task that must leave its node stays. A host's shutdown waits for nobody."""
    node, status = view.nodes.get(task.node_id), view.node_statuses.get(task.node_id)
    if node is None or node.is_drain_forced or node.leaving:
        return []
    return [] if status is None or status.state is NodeState.DOWN else awaited_members(members_of(view, service), [task])


def members_on(view: View, node_id: NodeId) -> Iterator[Members]:
    """Yield each replicated system that has a task on a node."""
    seen: set[ServiceId] = set()
    for task in sorted(filter(is_live, view.tasks_of_node(node_id)), key=lambda task: task.id):
        if task.service_id not in seen and (service := view.services.get(task.service_id)) is not None:
            members = members_of(view, service)
            seen |= {service.id, *(one.service.id for one in members.all)}
            if members.all:
                yield members


def bound_members(view: View, members: Members, node_id: NodeId) -> list[Member]:
    """Return the members that can run only on this node, because of their data or their constraints."""

    def is_bound(task: Task) -> bool:
        spec, others = spec_of(view, task.spec), (one.id for one in view.nodes.values() if one.id != node_id)
        return not task.slot or is_pinned(view, task) or not any(node_matches(view, spec, one) for one in others)

    return [one for one in members.all if any(task.node_id == node_id and is_bound(task) for task in one.tasks)]


def record_awaited(draft: Draft, service: Service) -> None:
    """Store for whom a service's update waits. Its deadline starts again when that wait ends."""
    if (rollout := active_rollout(draft, service)) is not None:
        awaited = () if rollout.monitor_until else names_of(_awaited_by_update(draft, service))
        if awaited != rollout.awaited:
            put_rollout(draft, rollout, awaited=awaited, progress_at=draft.now)


def _awaited_by_update(view: View, service: Service) -> list[Member]:
    """Return the members whose absence holds up an update. While it has a new task on trial, that task is what it waits for."""
    members, wanted = members_of(view, service), DesiredSpec(view, service)
    own = [one for one in members.all if one.service.id == service.id]
    for one in own:
        is_trying = not one.tasks or any(wanted.is_up_to_date(task) and not is_unplaceable(view, task) for task in one.tasks)
        if one.is_missing and is_trying and not any(copy.holds for copy in one.copies):
            return []
    if any(not wanted.is_up_to_date(task) for one in own for task in one.serving):
        return members.missing if spare_members(members) <= 0 else []
    return [one for one in own if one.is_missing and any(node_eviction_reason(view, copy.node_id) for copy in one.copies)]


def mark_waiting_peers(draft: Draft, dirty: Dirty) -> None:
    """Mark the services whose update may have been waiting for a marked service of their group, or for one that has left it."""
    for key in list(dirty.services):
        for service in filter(None, (draft.services.get(key), draft.former(Service, key))):
            dirty.mark_waiting(one.id for one in peers_of(draft, service) if one.next or active_rollout(draft, one))
