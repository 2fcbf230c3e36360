"""Checks that each host name and path is routed to only one service."""

from __future__ import annotations

from collections.abc import Iterable

from stackd.spec.deploy import JOB_MODES, mode_of
from stackd.spec.document import Located, ServiceDocument
from stackd.spec.placed import PlacedProblems
from stackd.spec.stack import Route


def check_routes(services: Iterable[ServiceDocument], problems: PlacedProblems) -> None:
    taken: dict[tuple[str, str], tuple[Located[Route], ServiceDocument]] = {}
    routed = [service for service in services if service.extension.routes]
    for service in sorted(routed, key=lambda service: problems.place(service.path)):
        for said in service.extension.routes:
            first, owner = taken.setdefault((said.value.host, said.value.path), (said, service))
            if first is not said:
                message = f"{said.path}: {said.value} is already routed to the service {owner.name}"
                problems.error_at("spec.route.duplicate", message, said, "use a different host name or path")
        if mode_of(service) in JOB_MODES:
            path = f"{service.path}.x-stackd.route"
            message = f"{path} has no effect: jobs do not receive requests"
            problems.key_warning("spec.key.ignored", message, path, "remove it")
