"""Proposes which services get visitors, which ports stay public, and which request shows that a new version works."""

from __future__ import annotations

import re

from stackd.base.errors import StackdError
from stackd.base.numbers import whole_number
from stackd.launch.application import Application, Service, words
from stackd.launch.findings import NONE, Edit, Findings, bad_answer, service_edit
from stackd.launch.lifecycle import is_meant_to_finish
from stackd.launch.proxies import configuration_of
from stackd.spec.document import ServiceDocument
from stackd.spec.routing.labels import routing_in
from stackd.spec.routing.tiers import services_behind
from stackd.spec.routing.values import host_name
from stackd.spec.stack import Route
from stackd.spec.syntax.ports import LARGEST_PORT

_PROXY_PORTS = frozenset({80, 443})
_USUAL_PORTS = (80, 8080, 8000, 3000, 5000, 4000)
_FRONT_NAMES = frozenset({"client", "frontend", "site", "web", "www"})
_DATABASE_PORTS = frozenset({1433, 1521, 3306, 5432, 6379, 9200, 11211, 27017})
_DEBUGGER_PORTS = frozenset({2345, 5005, 9229})
_LOOPBACK = ("127.", "::1")
_HTTP_SERVER = re.compile(r"\b(gunicorn|uvicorn|daphne|hypercorn|granian|puma|unicorn|rails s|runserver|next start)")
_CHECKED_URL = re.compile(r"(?:curl|wget)\b.*?(?:localhost|127\.0\.0\.1)(?::([0-9]{1,5}))?(/[\w./-]*)?")


def routes_of(service: ServiceDocument) -> list[Route]:
    """Return the routes that a service's key, or else its Traefik or Caddy labels, give it."""
    if service.extension.routes:
        return [route.value for route in service.extension.routes]
    routers = routing_in(service.labels | service.deploy.labels).routers
    return [router.route for router in routers if router.route.host]


def choose_routes(application: Application, findings: Findings) -> None:
    """Ask for the host name of each service that may take visitors. The first question is about the likeliest one."""
    for name, service in application.services.items():
        routes = routes_of(service.document)
        service.routed_ports = {route.port or next(iter(service.known_ports), 80) for route in routes}
        if routes and not service.document.extension.routes:
            hosts = ", ".join(sorted(set(map(str, routes))))
            findings.note(f"{name}.labels", f"{name} is public at {hosts}, as its labels say")
    needs_route = not any(service.routed_ports for service in application.services.values())
    for service in _candidates(application, needs_route=needs_route):
        _ask_for_route(service, findings, is_required=needs_route)
        needs_route = False


def _candidates(application: Application, *, needs_route: bool) -> list[Service]:
    """Return the services without a route that may need one."""
    services = [
        service
        for service in application.services.values()
        if not (service.routed_ports or service.is_store or service.is_worker or is_meant_to_finish(service))
    ]
    services.sort(key=lambda service: _rank(application, service))
    published = [service for service in services if service.published_ports]
    fronts = [service for service in published if service.is_proxy or _takes_proxy_port(service)]
    found = fronts + [service for service in published if service.build and service not in fronts]
    if found or not needs_route:
        return found
    built = [service for service in services if service.build or service.is_proxy]
    listening = [service for service in built if service.known_ports or service.is_proxy]
    return sorted(listening + published or built or services, key=lambda service: not service.is_proxy)


def _rank(application: Application, service: Service) -> tuple[bool, bool, bool, int]:
    """Sort the likeliest main service first: by its name, its code, its port, and its place in the file."""
    position = application.loaded.sources.position(service.document.path)
    has_usual_port = _http_port(service) in _USUAL_PORTS
    return (
        not words(service.name) & _FRONT_NAMES,
        not service.image.inputs,
        not has_usual_port,
        position.line if position else 0,
    )


def _ask_for_route(service: Service, findings: Findings, *, is_required: bool) -> None:
    name = service.name
    text = f"Host name for {name}, such as shop.example.org, or {NONE}"
    question = findings.ask(f"{name}.host", text, "" if is_required else NONE, is_required=is_required)
    if question.answer is None and is_required and (port := _http_port(service)):
        service.routed_ports.add(port)  # the further findings don't depend on the name
        question.advice = (
            f"to serve {name} over HTTPS, as the other findings assume, give it `x-stackd: {{route: HOST:{port}}}`"
        )
    if question.answer is None or question.answer == NONE:
        return
    addresses = [address.strip() for address in question.answer.split(",")]
    try:
        for address in addresses:
            host_name(address.partition("/")[0])
    except StackdError:
        raise bad_answer(question, "give host names without https:// or a port, such as shop.example.org") from None
    if likely := _http_port(service):
        choice = findings.propose_value(f"{name}.port", f"the port on which {name} serves HTTP", str(likely))
    else:
        choice = findings.ask(f"{name}.port", f"Port on which {name} serves HTTP")
    if choice.answer is None:
        return
    port = whole_number(choice.answer, 1, LARGEST_PORT)
    if not port:
        raise bad_answer(choice, "give the number of a port in the container")
    service.routed_ports.add(port)
    question.edits.append(service_edit(name, "x-stackd.route", [f"{host}:{port}" for host in addresses], "served over HTTPS"))


def _http_port(service: Service) -> int | None:
    ports = [port for port in service.known_ports if port != 443 and port not in _DEBUGGER_PORTS]
    ranked = [port.value.target for port in service.document.ports if port.value.published == 80]
    ranked += [port for port in _USUAL_PORTS if port in ports]
    ranked += ports
    ranked += map(int, re.findall(r"(?:0\.0\.0\.0:|--port[ =]| -p )([0-9]{2,5})\b", service.command))
    if service.is_proxy:
        ranked.append(80)
    return next(iter(ranked), None)


def _takes_proxy_port(service: Service) -> bool:
    return any(port.value.published in _PROXY_PORTS for port in service.document.ports)


def close_ports(application: Application, findings: Findings) -> None:
    """Propose to close the ports of databases, and those that a route replaces. The user may close the others."""
    for name, service in application.services.items():
        for target in dict.fromkeys(port.value.target for port in service.document.ports):
            ports = [port.value for port in service.document.ports if port.value.target == target]
            if target in service.routed_ports or (target == 443 and service.routed_ports):
                reason = "the route replaces it"
            elif all(port.host_ip.startswith(_LOOPBACK) for port in ports):
                continue
            elif service.is_store or target in _DATABASE_PORTS:
                reason = "a database, cache or broker stays private"
            elif target in _DEBUGGER_PORTS:
                reason = "a debugger stays private"
            else:
                reason = ""
            edit = service_edit(name, "x-stackd.omit.ports", [target], reason or "it stays private")
            text = f"close port {ports[0].published or target} of {name}: {reason or 'otherwise it is open to the internet'}"
            is_closed = findings.propose(f"{name}.close:{target}", text, edit, default=bool(reason))
            if not is_closed:
                service.has_public_port = True
            clashing = [port.published for port in ports if port.published in _PROXY_PORTS]
            if clashing and not is_closed and any(other.routed_ports for other in application.services.values()):
                text = f"{name} publishes port {clashing[0]}, which the cluster's proxy needs. Give it a route, or close it."
                findings.obstruct(f"{name}.clash:{target}", text)


def link_tiers(application: Application, findings: Findings) -> None:
    """Propose the `depends_on` by which a release knows that a service is behind the routed proxy."""
    stack = application.loaded.document
    routed = [service for service in application.services.values() if service.routed_ports]
    proxy = next((service.name for service in routed if service.is_proxy), None)
    known = services_behind((service.name for service in routed), stack)
    for service in serving_services(application):
        name = service.name
        if proxy is None or service.routed_ports or name in known or proxy in services_behind([name], stack):
            continue
        edit = Edit(("services", proxy, "depends_on", name), {"condition": "service_started"}, "it sends requests there")
        findings.propose(
            f"{name}.behind", f"let {proxy} depend on {name}, so that a new {name} starts beside the old one", edit
        )


def serving_services(application: Application) -> list[Service]:
    """Return the services that a visitor's request passes: the routed ones, and the application servers behind them."""
    routed = [service for service in application.services.values() if service.routed_ports]
    behind = services_behind((service.name for service in routed), application.loaded.document)
    inner = [
        service
        for service in application.services.values()
        if service.build and not (service.routed_ports or service.is_store or service.is_worker or is_meant_to_finish(service))
        if service.name in behind or _upstream_port(application, service)
    ]
    return routed + inner


def choose_ready_path(application: Application, service: Service, findings: Findings) -> None:
    """Propose the path that a new version must answer, if the service is known to speak HTTP."""
    if service.document.extension.ready is not None:
        return
    check = service.document.healthcheck
    checked = _CHECKED_URL.search(" ".join(check.test)) if check else None
    checked_port = int(checked[1] or 80) if checked else None
    port = min(service.routed_ports, default=None) or checked_port or _upstream_port(application, service)
    if not port and _HTTP_SERVER.search(service.command) and "unix:" not in service.command:
        port = _http_port(service)
    if not port:
        text = (
            f"{service.name} isn't known to speak HTTP, so a version that starts but answers with errors gets visitors "
            "until its release fails. To prevent that, let its `healthcheck` request a real page"
        )
        findings.note(f"{service.name}.unchecked", text)
        return
    path = "/"
    if checked and checked[2] and checked_port == port:
        path = checked[2]
    text = f"the path that a new {service.name} must answer, with a status below 500"
    choice = findings.propose_value(f"{service.name}.ready", text, path)
    if choice.answer == NONE:
        return
    if not choice.answer or not choice.answer.startswith("/"):
        raise bad_answer(choice, f"give a path such as /up, or {NONE}")
    value = choice.answer if service.routed_ports else {"path": choice.answer, "port": port}
    choice.edits.append(service_edit(service.name, "x-stackd.ready", value, "a new version gets requests once this answers"))


def _upstream_port(application: Application, service: Service) -> int | None:
    """Return the port to which one of the application's proxies sends HTTP requests for a service."""
    address = rf"{re.escape(service.name)}:([0-9]{{1,5}})\b"
    for proxy in application.services.values():
        if not proxy.is_proxy:
            continue
        text = "\n".join(configuration_of(application, proxy).values())
        if found := re.search(rf"(?:http://|reverse_proxy\s+){address}", text):
            return int(found[1])
        for group, port in re.findall(rf"upstream\s+([\w.-]+)\s*\{{[^}}]*?\bserver\s+{address}", text):
            if f"http://{group}" in text:
                return int(port)
    return None
