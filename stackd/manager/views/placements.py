"""Says in a few words on which nodes some services run."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from stackd.base.ids import NodeId
from stackd.engine.state.view import View
from stackd.manager.core.lookup import node_name

MAX_SERVICES_SHOWN = 4
MAX_NODES_SHOWN = 3


def describe_placement(view: View, nodes_by_service: Mapping[str, frozenset[str]]) -> str:
    """List the first few services with their nodes."""
    places = (f"{name} on {_nodes(view, nodes)}" for name, nodes in sorted(nodes_by_service.items()))
    return _join_first(MAX_SERVICES_SHOWN, places, "; ")


def _nodes(view: View, nodes: Iterable[str]) -> str:
    return _join_first(MAX_NODES_SHOWN, sorted(node_name(view, NodeId(node)) for node in nodes), ", ")


def _join_first(number: int, words: Iterable[str], between: str) -> str:
    known = list(words)
    more = f" and {len(known) - number} more" if len(known) > number else ""
    return f"{between.join(known[:number])}{more}"
