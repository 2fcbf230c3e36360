"""Checks that a node can make the request of `x-stackd.ready`, once all files are merged."""

from __future__ import annotations

from stackd.spec.deploy import JOB_MODES, mode_of
from stackd.spec.diagnostics.path_problems import PathProblems
from stackd.spec.document import ServiceDocument
from stackd.spec.routing.tiers import has_route


def check_ready(service: ServiceDocument, problems: PathProblems) -> None:
    ready = service.extension.ready
    if ready is None or problems.form_is_wrong:
        return
    key = f"{service.path}.x-stackd.ready"
    if mode_of(service) in JOB_MODES:
        problems.key_error("spec.deploy.mode", f"{key} is not possible for a job, which gets no requests", key, "remove it")
    elif not ready.path:
        problems.key_error("spec.value.form", f"{key} needs a path", key, "add one, such as path: /up")
    elif not ready.port and not _has_routed_port(service):
        hint = f"name the port on which it listens, as in ready: {{path: {ready.path}, port: 8000}}"
        problems.key_error("spec.value.form", f"{key} needs a port, because no route leads to {service.name}", key, hint)


def _has_routed_port(service: ServiceDocument) -> bool:
    if service.extension.routes:
        return any(not route.value.redirect for route in service.extension.routes)
    return has_route(service)
