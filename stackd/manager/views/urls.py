"""The URLs of services' routes and published ports. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator

from stackd.api.control.urls import NOT_LISTENING_YET, UrlView
from stackd.api.views import NameView
from stackd.engine.orchestrate.ready_gate import first_answer_due
from stackd.engine.slots.slots import is_live
from stackd.engine.state.model import Service
from stackd.engine.state.routes.lookups import DEFAULT_INGRESS_PORTS, ingress_ports
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.view import View
from stackd.manager.views.contained import ContainedViews
from stackd.manager.views.routes.ingress import name_views
from stackd.manager.views.routes.port_hosts import port_authority
from stackd.manager.views.services.ports import unserved_ports
from stackd.spec.stack import Port

_NOT_HTTP = (1433, 1521, 1883, 2222, 3306, 4222, 5432, 5672, 6379, 6432, 8883, 9042, 9092, 11211, 25565, 27017)
_SCHEMES = {80: "http", 81: "http", 443: "https", 8443: "https", 9443: "https"} | dict.fromkeys(_NOT_HTTP, "tcp")
"""A stack file doesn't say what a port speaks. Unless it is listed here, HTTP is assumed from _FIRST_USER_PORT on."""

_FIRST_USER_PORT = 1024


def url_views(show: ContainedViews, stacks: Iterable[str]) -> Iterator[UrlView]:
    """Yield the URLs of the services in `stacks`, beginning with the most recently changed service."""
    view, routes = show.view, defaultdict(list)
    for route in name_views(view, show.activity, show.now):
        routes[route.service].append(route)
    services = (service for stack in set(stacks) for service in view.services_of_stack(stack) if not service.removing)
    for service in sorted(services, key=lambda one: (-one.updated_at, one.name)):
        found = [(_route_url(view, one), one.port, one.served, one.message) for one in routes[service.name]]
        found += [(url, port.target if port.protocol == "tcp" else 0, True, "") for url, port in _port_urls(view, service)]
        unserved = {one.port: one for one in unserved_ports(view, service, (port for _, port, _, _ in found if port))}
        is_loading = first_answer_due(view, service) > show.now
        for url, port, is_served, message in found:
            closed = unserved[port].describe(show.now) if is_served and port in unserved else ""
            yield UrlView(
                service=service.name,
                stack=service.stack,
                url=url,
                served=is_served and not closed,
                message=closed or message,
                is_loading=is_loading,
                kind=NOT_LISTENING_YET if closed and not unserved[port].is_overdue(show.now) else "",
            )


def site_url(view: View, stack: str, routes: Iterable[NameView]) -> str:
    """Return the address that a stack's visitors most likely use: its shortest route, or else a published web port, or ""."""
    pages = [route for route in routes if route.port and "*" not in route.name]  # a redirect has no port
    if pages:
        return _route_url(view, min(pages, key=lambda route: (not route.served, len(route.name), route.name)))
    urls = (url for service in view.services_of_stack(stack) for url, _ in _port_urls(view, service))
    return min((url for url in urls if url.startswith("http")), default="")


def _route_url(view: View, route: NameView) -> str:
    """Return a route's URL, with a port number if no entry node uses the default one."""
    default = DEFAULT_INGRESS_PORTS[route.https]
    used = {ports[route.https] for node in view.ingress_nodes() if (ports := ingress_ports(node))}
    port = f":{min(used)}" if used and default not in used else ""
    host, slash, path = route.name.partition("/")
    return f"{'https' if route.https else 'http'}://{host}{port}{slash}{path}"


def _port_urls(view: View, service: Service) -> Iterator[tuple[str, Port]]:
    """Yield a URL for each published port, on the node of the first running task, which serves it in every publishing mode."""
    row = view.specs.get(service.spec)
    if row is None or not row.spec.ports:
        return
    tasks = (
        one for one in view.tasks_of_service(service.id) if is_live(one) and view.status_of(one.id).state is TaskState.RUNNING
    )
    if (task := min(tasks, key=lambda one: (one.slot, one.node_id), default=None)) is None:
        return
    node = view.node_statuses.get(task.node_id)
    for port in (*(one for one in row.spec.ports if one.published), *view.status_of(task.id).ports):
        yield f"{_scheme(port)}://{port_authority(node, port)}", port


def _scheme(port: Port) -> str:
    if port.protocol != "tcp":
        return port.protocol
    return _SCHEMES.get(port.target, "http" if port.target >= _FIRST_USER_PORT else "tcp")
