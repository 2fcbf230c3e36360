"""Warnings about services that were deployed without the `host` permission, which grants full access to a node, but use
something that needs it. Read-only.
"""

from __future__ import annotations

from collections.abc import Iterator

from stackd.api.views import WarningView
from stackd.base.ids import NodeId
from stackd.engine.admit.held_access import admission_only_access, may_run_on_node_files
from stackd.engine.state.host_policy import HOST
from stackd.engine.state.view import View


def host_access_warnings(view: View, stack: str) -> Iterator[WarningView]:
    """Yield warnings for a stack's services that lack the `host` permission (full access to a node): one for each setting that
    a new service could not use without it, and one if the service may run on a node's own filesystem instead of its image.
    """
    for service in sorted(view.services_of_stack(stack), key=lambda one: one.name):
        row = view.specs.get(service.spec)
        if row is None or service.removing or HOST in service.allowed:
            continue
        for access in admission_only_access(view, row.spec):
            message = f"{service.name} {access.what}, which new services may do only with `host`"
            yield WarningView(message=message, hint="remove the setting, or ask an admin to deploy the service")
        if any(may_run_on_node_files(view, row.spec, NodeId(node)) for node in view.ledger.live_tasks_by_node(service.id)):
            yield WarningView(
                message=f"{service.name} runs on a node's own files, and sees only the system's programs and the allowed paths",
                hint="set x-stackd: {executor: container} to run its image, or ask an admin to deploy the service",
            )
