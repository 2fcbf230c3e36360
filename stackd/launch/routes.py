"""Proposes which services get visitors, and which request shows that a new version works."""

from __future__ import annotations

import re

from stackd.base.errors import StackdError
from stackd.base.numbers import whole_number
from stackd.launch import sites
from stackd.launch.application import Application, Service
from stackd.launch.findings import NONE, Edit, Finding, Findings, Tag, bad_answer, service_edit
from stackd.launch.lifecycle import is_meant_to_finish
from stackd.launch.proxies import configuration_of
from stackd.spec.document import ServiceDocument
from stackd.spec.routing.labels import routing_in
from stackd.spec.routing.tiers import services_behind
from stackd.spec.routing.values import host_name
from stackd.spec.stack import Route
from stackd.spec.syntax.ports import LARGEST_PORT

_SHOWN_PORTS = 5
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
        if routes and not (service.document.extension.routes or findings.is_answered(f"{name}.host")):
            hosts = ", ".join(sorted(set(map(str, routes))))
            findings.note(f"{name}.labels", f"{name} is public at {hosts}, as its labels say")
    site = None
    if not application.routed:
        site = _choose_site(application, findings)
    names = [service.name for service in sites.possible_sites(application) if sites.is_entrance(service)]
    stranded = sites.behind_omitted_proxies(application)
    stranded += [name for name, service in application.services.items() if _has_labels_for_laptop(service.document)]
    names += stranded
    names += [name for name in application.services if findings.is_answered(f"{name}.host")]
    front = _laptop_front(application, findings)
    for name in dict.fromkeys((*front, *names)):
        service = application.services[name]
        if service is site or (service.routed_ports and name not in stranded):
            continue
        cause = ""
        if name in stranded:
            cause = f"The laptop's proxy led to {name}, whose host name may have a path, as in shop.example.org/media. "
        elif application.routed and (local := [port.value.published for port in service.laptop_ports if port.value.published]):
            cause = f"If your pages call {name} as localhost:{local[0]}, they need its host name instead. "
        proposal = _path_below_front(service, front, findings)
        question = _ask_for_route(
            service, findings, is_required=name in front or bool(proposal), cause=cause, proposal=proposal
        )
        if question.answer == NONE and _has_labels_for_laptop(service.document):
            _drop_label_routes(service, question)


def _laptop_front(application: Application, findings: Findings) -> list[str]:
    """Name the service that has the laptop's front page, if no service has, or has been given, another host name."""
    routed = application.routed
    if not all(_has_labels_for_laptop(service.document) for service in routed):
        return []
    for service in routed:
        if any(route.host == "localhost" and not route.path.strip("/") for route in routes_of(service.document)):
            is_settled = any(findings.is_answered(f"{other.name}.host") for other in routed if other is not service)
            return [] if is_settled and not findings.is_answered(f"{service.name}.host") else [service.name]
    return []


def _path_below_front(service: Service, front: list[str], findings: Findings) -> str:
    """Return the public address of a service that has a path of the laptop's site, such as `localhost/api`, or ""."""
    keys = [f"{name}.host" for name in front]
    site = next((finding.answer for finding in findings.items if finding.key in keys), None)
    paths = [route.path for route in routes_of(service.document) if route.host == "localhost" and route.path.strip("/")]
    if not (site and paths) or site == NONE:
        return ""
    return ",".join(site.partition(",")[0].strip().partition("/")[0] + path for path in paths)


def _drop_label_routes(service: Service, question: Finding) -> None:
    """Take a service off the proxy, which would give it to anybody who sends the laptop's host name."""
    for key, labels in (("labels", service.document.labels), ("deploy.labels", service.document.deploy.labels)):
        for label in labels:
            if label.startswith(("traefik.", "caddy")):
                path = ("services", service.name, *key.split("."), label)
                question.edits.append(Edit(path, Tag.RESET, "it has no host name here"))
    service.routed_ports = set()


def _has_labels_for_laptop(service: ServiceDocument) -> bool:
    """Return True if a service's routes come from labels, and these name no host but localhost."""
    hosts = [router.route.host for router in routing_in(service.labels | service.deploy.labels).routers]
    return bool(hosts) and not service.extension.routes and all(host.rpartition(".")[2] in ("", "localhost") for host in hosts)


def _choose_site(application: Application, findings: Findings) -> Service | None:
    """Settle the main service and its route. A service whose host name is given already needs no further question."""
    choices = sites.site_choices(application)
    unanswered = [service for service in choices if not findings.is_answered(f"{service.name}.host")]
    if not findings.is_answered(sites.SITE):
        if not unanswered or unanswered[0] is not choices[0]:
            return None
        if len(unanswered) == 1:
            _ask_for_route(choices[0], findings, is_required=True)
            return choices[0]
    names = [service.name for service in choices] or list(application.services)
    question = findings.ask(sites.SITE, f"Which service is the site: {', '.join(names)}, or {NONE}", "".join(names[:1]))
    if question.answer is None:
        _assume_route(choices[0], question)
        return choices[0]
    if question.answer == NONE:
        return None
    if question.answer not in application.services:
        raise bad_answer(question, f"give one of {', '.join(application.services)}, or {NONE}")
    site = application.services[question.answer]
    _ask_for_route(site, findings, is_required=True)
    return site


def _assume_route(service: Service, question: Finding) -> None:
    """Let the further findings assume the likeliest answer to an open question."""
    for port in sites.port_choices(service)[:1]:
        service.routed_ports.add(port)
        route = f"`x-stackd: {{route: HOST:{port}}}`"
        question.advice = f"to serve {service.name} over HTTPS, as the other findings assume, give it {route}"


def _ask_for_route(service: Service, findings: Findings, *, is_required: bool, cause: str = "", proposal: str = "") -> Finding:
    name = service.name
    text = f"{cause}Host name for {name}, such as shop.example.org, or {NONE}"
    question = findings.ask(f"{name}.host", text, proposal if is_required else NONE, is_required=is_required)
    if question.blocks:
        _assume_route(service, question)
    if question.answer is None or question.answer == NONE:
        return question
    addresses = [address.strip() for address in question.answer.split(",")]
    try:
        for address in addresses:
            host_name(address.partition("/")[0])
    except StackdError:
        raise bad_answer(question, "give host names without https:// or a port, such as shop.example.org") from None
    ports = list(map(str, sites.port_choices(service)))
    if len(ports) == 1:
        choice = findings.propose_value(f"{name}.port", f"the port on which {name} serves HTTP", ports[0])
    elif ports:
        text = f"Port on which {name} serves HTTP, such as {' or '.join(ports[:_SHOWN_PORTS])}"
        choice = findings.ask(f"{name}.port", text, ports[0])
    else:
        choice = findings.ask(f"{name}.port", f"Port on which {name} serves HTTP")
    if choice.answer is None:
        _assume_route(service, choice)
        return question
    port = whole_number(choice.answer, 1, LARGEST_PORT)
    if not port:
        raise bad_answer(choice, "give the number of a port in the container")
    service.routed_ports.add(port)
    question.edits.append(service_edit(name, "x-stackd.route", [f"{host}:{port}" for host in addresses], "served over HTTPS"))
    return question


def link_tiers(application: Application, findings: Findings) -> None:
    """Propose the `depends_on` by which a release knows that a service is behind the routed proxy."""
    stack = application.loaded.document
    proxy = next((service.name for service in application.routed if service.is_proxy), None)
    known = services_behind((service.name for service in application.routed), stack)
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
    behind = services_behind((service.name for service in application.routed), application.loaded.document)
    inner = [
        service
        for service in application.services.values()
        if service.build and not (service.routed_ports or service.is_store or service.is_worker or is_meant_to_finish(service))
        if service.name in behind or _upstream_port(application, service)
    ]
    return application.routed + inner


def ready_made_upstreams(application: Application) -> list[Service]:
    """Return the services without a build to which one of the application's proxies sends requests."""
    services = (service for service in application.services.values() if not (service.build or service.routed_ports))
    return [service for service in services if not service.is_store and _upstream_port(application, service)]


def choose_ready_path(application: Application, service: Service, findings: Findings) -> None:
    """Propose the path that a new version must answer, if the service is known to speak HTTP."""
    if service.document.extension.ready is not None:
        return
    check = service.document.healthcheck
    checked = _CHECKED_URL.search(" ".join(check.test)) if check else None
    checked_port = int(checked[1] or 80) if checked else None
    port = min(service.routed_ports, default=None) or checked_port or _upstream_port(application, service)
    if not port and _HTTP_SERVER.search(service.command) and "unix:" not in service.command:
        port = next(iter(sites.port_choices(service)), None)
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
