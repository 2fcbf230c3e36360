"""Updates that can't begin because the nodes with their data are away, which says nothing about the release."""

from __future__ import annotations

from stackd.base.ids import NodeId
from stackd.engine.slots.slots import is_live, spec_of
from stackd.engine.slots.started_tasks import has_run
from stackd.engine.slots.volumes.locations import VolumeAffinity, unavailable_reason, volume_affinity_of
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Node, Service, Task
from stackd.engine.state.status import NodeStatus
from stackd.engine.state.values import Availability, NodeState
from stackd.engine.state.view import View
from stackd.engine.state.volumes.task_data import pinning_data


def awaits_data_nodes(view: View, service: Service) -> bool:
    """Return True if every task of a service's newest version waits for an unavailable node that has its data."""
    tasks = [task for task in view.tasks_of_service(service.id) if is_live(task) and task.spec == service.spec]
    for task in tasks:
        home = _awaited_home(view, service, task)
        if home is None or not unavailable_reason(view, home):
            return False
    return bool(tasks)


def services_whose_data_returns(draft: Draft) -> list[Service]:
    """Return the services whose newest version has never run, and waits for a node that is just becoming available."""
    nodes = {node for node in map(NodeId, draft.changed(Node) | draft.changed(NodeStatus)) if _returns(draft, node)}
    if not nodes:
        return []
    found = {}
    for task in draft.waiting_tasks():
        service = draft.services.get(task.service_id)
        if service is None:
            continue
        home = _awaited_home(draft, service, task)
        if home is not None and home.copy.node_id in nodes:
            found[service.id] = service
    return [service for service in found.values() if not _has_started(draft, service)]


def _awaited_home(view: View, service: Service, task: Task) -> VolumeAffinity | None:
    """Return where the data of an unplaced task is. Data on two nodes has no home: waiting doesn't bring it together."""
    if task.node_id:
        return None
    home = volume_affinity_of(view, service, task, pinning_data(view, service, spec_of(view, task.spec), task.slot))
    if home is None or home.other is not None:
        return None
    return home


def _has_started(view: View, service: Service) -> bool:
    statuses = (view.status_of(task.id) for task in view.tasks_of_service(service.id) if task.spec == service.spec)
    return any(map(has_run, statuses))


def _returns(draft: Draft, node_id: NodeId) -> bool:
    was_available = _is_available(draft.former(Node, node_id), draft.former(NodeStatus, node_id))
    return not was_available and _is_available(draft.nodes.get(node_id), draft.node_statuses.get(node_id))


def _is_available(node: Node | None, status: NodeStatus | None) -> bool:
    if node is None or status is None:
        return False
    return node.availability is Availability.ACTIVE and status.state is NodeState.READY
