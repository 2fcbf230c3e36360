"""Finds the entry nodes that can't serve a stack's routes without a task on another node. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Set
from typing import NamedTuple

from stackd.base.ids import NodeId, ServiceId
from stackd.engine.slots.ordering.start_order import dependencies_of
from stackd.engine.slots.routes.public_services import may_get_calls
from stackd.engine.slots.slots import is_live, spec_of
from stackd.engine.state.model import Service, Task
from stackd.engine.state.routes.traffic import takes_traffic
from stackd.engine.state.services.outline import outline_of
from stackd.engine.state.view import View
from stackd.spec.routing.tiers import is_known_worker


class RouteNeeds(NamedTuple):
    """The entry nodes that need another node, and for each node with a needed task, an address of one that proxies reach."""

    dependent_entries: frozenset[NodeId]
    addresses: dict[NodeId, str]


def find_route_needs(view: View, routed: list[Service], entries: Set[NodeId], managers: Set[NodeId]) -> RouteNeeds:
    """Return what the `routed` services of one stack need."""
    dependent: set[NodeId] = set()
    addresses: dict[NodeId, str] = {}
    called = _called_services(view, routed)
    for service in ({service.id: service for service in routed} | called).values():
        placed = [task for task in view.tasks_of_service(service.id) if _is_placed(view, task)]
        serving = sorted((task for task in placed if takes_traffic(view, task)), key=lambda task: task.id)
        nodes = {task.node_id for task in placed}
        affected = {entry for entry in entries if nodes and nodes != {entry}}
        fenced = {task.node_id for task in placed if spec_of(view, task.spec).fence}
        # A cut-off node stops its fenced tasks, which then start elsewhere. The only manager renews its own lease.
        affected |= {entry for entry in entries & fenced if managers != {entry}}
        if service.id not in called:  # the proxy avoids the tasks that it can't reach, but a virtual IP doesn't
            affected -= {task.node_id for task in serving if not spec_of(view, task.spec).fence}
        dependent |= affected
        for task in serving:
            if task.node_id not in addresses and (address := _address_for_proxies(view, task)):
                addresses[task.node_id] = address
    return RouteNeeds(frozenset(dependent), addresses)


def _called_services(view: View, routed: list[Service]) -> dict[ServiceId, Service]:
    """Return the services that the `routed` ones call, directly or not. Nobody calls a job or a worker."""
    found: dict[ServiceId, Service] = {}
    pending = [dependency for service in routed for dependency in dependencies_of(view, service)]
    pending += _undeclared_dependencies(view, routed)
    while pending:
        service = pending.pop()
        if service.id not in found:
            found[service.id] = service
            pending += dependencies_of(view, service)
    lasting = (service for service in found.values() if not (service.is_deployed_job or service.is_triggered))
    return {service.id: service for service in lasting if not is_known_worker(outline_of(view, service))}


def _undeclared_dependencies(view: View, routed: list[Service]) -> Iterable[Service]:
    """Return the stack's listening services without a route, unless a routed one has `depends_on`. Swarm's files have none."""
    stack = routed[0].stack
    if not stack or any(service.settings.depends_on for service in routed):
        return ()
    ids = {service.id for service in routed}
    return (service for service in view.services_of_stack(stack) if service.id not in ids and may_get_calls(view, service))


def _is_placed(view: View, task: Task) -> bool:
    """Return True for a task that serves or is about to. A node that is cut off meanwhile never learns that it has started."""
    return bool(task.node_id) and (is_live(task) or takes_traffic(view, task))


def _address_for_proxies(view: View, task: Task) -> str:
    for attachment in task.attachments:
        network = view.network_statuses.get(attachment.network)
        if network is not None and network.doorways:
            return attachment.v4.partition("/")[0]
    return ""
