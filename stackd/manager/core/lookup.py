"""Lookup of nodes and services by name or ID."""

from __future__ import annotations

from stackd.api.cluster import ambiguous_node_error
from stackd.base.errors import NotFound
from stackd.base.ids import NodeId
from stackd.engine.admit.refusal import hint_for_service
from stackd.engine.state.model import Node, Service
from stackd.engine.state.sources.cluster_file_entries import declaration
from stackd.engine.state.view import View

PREFIX_LENGTH = 4
"""Minimum length of an ID prefix that can identify a node or task."""


def find_node(view: View, name: str) -> Node:
    """Return the node with this ID, host name or ID prefix. Raises NotFound("node.unknown") or Refused("node.ambiguous")."""
    if (node := view.nodes.get(name)) is not None:
        return node
    named = [node for node in view.nodes.values() if _hostname(view, node) == name]
    if not named and len(name) >= PREFIX_LENGTH:
        named = [node for node in view.nodes.values() if node.id.startswith(name)]
    if not named:
        raise NotFound("node.unknown", f'no node named "{name}"', hint="run `stackd node ls` to list nodes")
    if len(named) > 1:
        raise ambiguous_node_error(name, ((node.id, _state(view, node)) for node in named))
    return named[0]


def find_builder(view: View, name: str) -> NodeId:
    """Return the node with this entry in the cluster file, or else with this ID or host name. Raises StackdError."""
    for entry in declaration(view).nodes:
        if entry.name == name and entry.node_id in view.nodes:
            return entry.node_id
    return find_node(view, name).id


def service_not_found(view: View, name: str, what: str = "service or task") -> NotFound:
    """Return the NotFound error for an unknown service name."""
    return NotFound("service.unknown", f'no {what} named "{name}"', hint=hint_for_service(view, name))


def _state(view: View, node: Node) -> str:
    status = view.node_statuses.get(node.id)
    return status.state.value if status is not None else "unknown"


def _hostname(view: View, node: Node) -> str:
    status = view.node_statuses.get(node.id)
    return status.description.hostname if status is not None else node.id


def node_name(view: View, node: NodeId) -> str:
    """Return a node's host name, its ID if the name is unknown, or "" for no node."""
    status = view.node_statuses.get(node)
    return (status.description.hostname or node) if status else node


def known_service(view: View, name: str) -> Service | None:
    """Return the service with this name or ID, or None."""
    return view.service_named(name) or view.services.get(name)


def find_service(view: View, name: str) -> Service:
    """Return the service with this name or ID. Raises NotFound."""
    if (service := known_service(view, name)) is None:
        raise service_not_found(view, name, "service")
    return service
