"""The stops that wait for other services: a drain for a migration, and `stackd stop` for the dependents (design/063)."""

from __future__ import annotations

from stackd.base.levels import field_level
from stackd.engine.slots.dependencies import reachable
from stackd.engine.slots.job_attempts import is_migration, may_be_running, migrations_using, running_attempts
from stackd.engine.slots.slots import is_live, is_lost
from stackd.engine.state.dirty import Dirty, slot_key
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Node, Service, Task
from stackd.engine.state.task_state import has_process
from stackd.engine.state.values import Availability, NodeState
from stackd.engine.state.view import View


def attempts_holding_drain(view: View, service: Service, task: Task) -> list[Task]:
    """Return the running attempts of migrations for which a task stays on a drained node: itself, or those that use it."""
    node, status = view.nodes.get(task.node_id), view.node_statuses.get(task.node_id)
    if node is None or node.availability is not Availability.DRAIN or node.is_drain_forced or node.leaving:
        return []
    can_be_forced = view.cluster is not None and view.cluster.feature_level >= field_level(Node, "is_drain_forced")
    if not can_be_forced or status is None or status.state is NodeState.DOWN or not may_be_running(view, task):
        return []
    if is_migration(view, service):
        return [task]
    return [one for job in migrations_using(view, service, node.version) for one in running_attempts(view, job)]


def has_stopping_dependents(view: View, service: Service) -> bool:
    """Return True if a stopped service that depends on this one, directly or not, still runs a program."""
    stopped = (one for one in reachable(service, view.dependents_of) if one.stop is not None and not one.frozen)
    tasks = (task for one in stopped for task in view.each_task_of_service(one.id))
    return any(has_process(view.status_of(task.id).state) and not is_lost(view, task) for task in tasks)


def mark_waiting_stops(draft: Draft, dirty: Dirty) -> None:
    """Mark the tasks whose stop may have been waiting for one of the marked services."""
    marked = [one for one in map(draft.services.get, dirty.services) if one is not None]
    for stack in sorted({one.stack for one in marked if one.stop is not None}):
        stopped = (one.id for one in draft.services_of_stack(stack) if one.stop is not None)
        dirty.mark(one for one in stopped if draft.ledger.running.count(one) or draft.ledger.underway.count(one))
    stacks = {one.stack for one in marked}
    for node in (one for one in draft.drained_nodes() if draft.ledger.usage(one.id).live):
        for task in filter(is_live, draft.tasks_of_node(node.id)):
            if (service := draft.services.get(task.service_id)) is not None and service.stack in stacks:
                dirty.mark_slot(service.id, slot_key(task))
