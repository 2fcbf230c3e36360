"""Nodes and services by what people call them."""

from __future__ import annotations

from stackd.api.cluster import several_nodes
from stackd.base.errors import NotFound
from stackd.base.ids import NodeId
from stackd.engine.admit.refusal import hint_for_service
from stackd.engine.state.model import Node, Service
from stackd.engine.state.view import View

PREFIX_LENGTH = 4
"""Characters of an id that are enough, if no other node's id begins so."""


def node_of(view: View, name: str) -> Node:
    """The node with this id, this hostname, or an id that begins so. Raises NotFound("node.unknown"), or
    Refused("node.ambiguous") if there are several."""
    if (node := view.nodes.get(name)) is not None:
        return node
    named = [node for node in view.nodes.values() if _hostname(view, node) == name]
    if not named and len(name) >= PREFIX_LENGTH:
        named = [node for node in view.nodes.values() if node.id.startswith(name)]
    if not named:
        raise NotFound("node.unknown", f'no node named "{name}"', hint="`stackd node ls` lists them")
    if len(named) > 1:
        raise several_nodes(name, ((node.id, _state(view, node)) for node in named))
    return named[0]


def no_service(view: View, name: str, what: str = "service or task") -> NotFound:
    """The error for a name that no service has."""
    return NotFound("service.unknown", f'no {what} named "{name}"', hint=hint_for_service(view, name))


def _state(view: View, node: Node) -> str:
    status = view.node_statuses.get(node.id)
    return status.state.value if status is not None else "unknown"


def _hostname(view: View, node: Node) -> str:
    status = view.node_statuses.get(node.id)
    return status.description.hostname if status is not None else node.id


def node_name(view: View, node: NodeId) -> str:
    """A node's host name, its id where that isn't known, "" for none."""
    status = view.node_statuses.get(node)
    return (status.description.hostname or node) if status else node


def known_service(view: View, name: str) -> Service | None:
    """Return the service with this name or ID, or None."""
    return view.service_named(name) or view.services.get(name)


def find_service(view: View, name: str) -> Service:
    """Return the service with this name or ID. Raises NotFound."""
    if (service := known_service(view, name)) is None:
        raise no_service(view, name, "service")
    return service
