"""Warnings about services that run directly on the host instead of in their image without asking for it, or use something that
needs the `host` permission (full access to a node) without having it. Read-only.
"""

from __future__ import annotations

from collections.abc import Iterator

from stackd.api.views import WarningView
from stackd.engine.admit.policy.held_access import admission_only_access, may_run_on_node_files
from stackd.engine.state.host_policy import HOST
from stackd.engine.state.model import Service
from stackd.engine.state.view import View
from stackd.spec.stack import AUTO, PROCESS, TaskSpec

_RUN_IMAGE = "`x-stackd: {executor: container}` to run its image"


def host_access_warnings(view: View, stack: str) -> Iterator[WarningView]:
    """Yield a warning for each of a stack's services that may run directly on the host instead of in its image, and for each
    setting that a new service could not use without the `host` permission.
    """
    for service in sorted(view.services_of_stack(stack), key=lambda one: one.name):
        row = view.specs.get(service.spec)
        if row is None or service.removing:
            continue
        for access in () if HOST in service.allowed else admission_only_access(view, row.spec):
            message = f"{service.name} {access.what}, which new services may do only with the `host` permission"
            yield WarningView(message=message, hint="remove the setting, or ask an admin to deploy the service")
        if row.spec.executor and HOST in service.allowed:
            continue
        if any(may_run_on_node_files(view, service, row.spec, node.id) for node in view.nodes.values()):
            yield _node_files_warning(service, row.spec)


def _node_files_warning(service: Service, spec: TaskSpec) -> WarningView:
    if HOST not in service.allowed:
        return WarningView(
            message=f"{service.name} runs on the host without an image, and sees only system programs and allowed paths",
            hint=f"set {_RUN_IMAGE}, or ask an admin to deploy the service",
        )
    executor, where = (PROCESS, "") if service.default_executor else (AUTO, "on nodes without Docker, ")
    return WarningView(
        message=f"{where}{service.name} runs its command on the node's own files, not in the image {spec.container.image}",
        hint=f"set `x-stackd: {{executor: {executor}}}` to keep this, or {_RUN_IMAGE}",
    )
