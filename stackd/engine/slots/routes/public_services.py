"""Finds the services that visitors need: those with a route or a published port, and their inner tiers. No I/O."""

from __future__ import annotations

from stackd.engine.slots.ordering.start_order import reachable
from stackd.engine.slots.slots import spec_of
from stackd.engine.state.model import Service
from stackd.engine.state.model.manifest import ServiceManifest
from stackd.engine.state.routes.inner_ports import inner_ports, numbered_ports
from stackd.engine.state.routes.lookups import routers_of
from stackd.engine.state.services.outline import outline_of
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.view import View
from stackd.spec.routing.tiers import is_known_worker


def serves_visitors(view: View, service: Service) -> bool:
    """Return True for a routed or published service, and for what that depends on, except for workers."""
    if _is_public(view, service):
        return True
    if not any(_is_public(view, dependent) for dependent in reachable(service, view.dependents_of)):
        return False
    return not (is_known_worker(outline_of(view, service)) or _listens_nowhere(view, service))


def may_get_calls(view: View, service: Service) -> bool:
    """Return True for a service that listens and is no known worker. Others can call it without a `depends_on`."""
    return _is_meant_to_listen(view, service) and not is_known_worker(outline_of(view, service))


def is_public_definition(view: View, definition: ServiceManifest) -> bool:
    return bool(definition.settings.routes or spec_of(view, definition.spec).ports)


def _is_public(view: View, service: Service) -> bool:
    return bool(routers_of(view, service) or spec_of(view, service.spec).ports)


def _is_meant_to_listen(view: View, service: Service) -> bool:
    """Return True if any known version of a service exposes a port or has opened one. A broken one may never get that far."""
    if service.settings.exposed_ports or (service.previous is not None and service.previous.settings.exposed_ports):
        return True
    if any(numbered_ports(version.names) for version in service.served_by_versions):
        return True
    tasks = view.each_task_of_service(service.id)
    return any(numbered_ports(task.must_serve) or inner_ports(service, view.status_of(task.id)) for task in tasks)


def _listens_nowhere(view: View, service: Service) -> bool:
    """Return True if nodes have reported the sockets of a service's running tasks, and none is open to other services."""
    statuses = (view.status_of(task.id) for task in view.each_task_of_service(service.id))
    reported = [status for status in statuses if status.state is TaskState.RUNNING and status.listeners is not None]
    return bool(reported) and not any(inner_ports(service, status) for status in reported)
