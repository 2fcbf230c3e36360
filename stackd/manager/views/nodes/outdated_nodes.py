"""Warns about the silent nodes that may still run an earlier version of a global service. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from stackd.api.views import KNOW, ProblemView
from stackd.engine.outcome.silent_nodes import outdated_nodes
from stackd.engine.state.model import Service
from stackd.engine.state.values import NodeState
from stackd.engine.state.view import View
from stackd.manager.core.lookup import node_name

OLD_VERSION = "old-version"


def describe_outdated_nodes(view: View, service: Service) -> str:
    """Say where a service may still run an earlier version, or return ""."""
    names = sorted(node_name(view, status.id) for status in outdated_nodes(view, service))
    if not names:
        return ""
    if len(names) == 1:
        return f"{names[0]} is down, and may still run an earlier version of {service.name}"
    return f"{names[0]} and {len(names) - 1} more are down, and may still run an earlier version of {service.name}"


def outdated_node_problems(view: View) -> Iterator[ProblemView]:
    """Yield a warning for each service that has such nodes."""
    if not any(view.nodes_in(NodeState.DOWN)):
        return
    for service in view.services.values():
        if not service.removing and (what := describe_outdated_nodes(view, service)):
            yield ProblemView(
                level=KNOW,
                kind=OLD_VERSION,
                subject=service.name,
                stack=service.stack,
                what=what,
                next="a node is updated when it reconnects; run `stackd status` to see what to do about it",
                expected=True,  # the node has an alert of its own
            )
