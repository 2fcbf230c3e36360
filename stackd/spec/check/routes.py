"""Checks that a stack routes HTTP requests for each host name and URL path (`x-stackd.route`) to only one service."""

from __future__ import annotations

from collections.abc import Iterable

from stackd.spec.deploy import JOB_MODES, mode_of
from stackd.spec.diagnostics.path_problems import PathProblems
from stackd.spec.document import Located, ServiceDocument
from stackd.spec.routing.rules import rules_of
from stackd.spec.stack import Route


def check_routes(services: Iterable[ServiceDocument], problems: PathProblems) -> None:
    taken: dict[tuple[str, str], tuple[Located[Route], ServiceDocument]] = {}
    routed = [service for service in services if service.extension.routes]
    for service in sorted(routed, key=lambda service: problems.place(service.path)):
        for route in service.extension.routes:
            first, owner = taken.setdefault((route.value.host, route.value.path), (route, service))
            if first is not route or owner is not service:  # with `extends`, two services share one route object
                message = f"{route.path}: {route.value} is already routed to the service {owner.name}"
                hint = "use a different host name or path"
                if first.node is route.node:
                    hint = "one service inherits the route from the other: give that one `x-stackd: {route: !override []}`"
                problems.error_at("spec.route.duplicate", message, route, hint)
            if rules_of(route.value).restricts_access and any(port.value.target == route.value.port for port in service.ports):
                message = (
                    f"{route.path}: port {route.value.port} is also published, and requests to it bypass the route's rules"
                )
                problems.key_warning("spec.route.published", message, route.path, "remove the port from `ports`")
        if mode_of(service) in JOB_MODES:
            path = f"{service.path}.x-stackd.route"
            message = f"{path} has no effect: jobs do not receive requests"
            problems.key_warning("spec.key.ignored", message, path, "remove it")
