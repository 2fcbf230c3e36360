"""Matching of placement constraints against nodes (semantics 12.4). The grammar is in `spec/syntax/constraints.py`.

Values are compared in full and case-insensitively. A missing attribute is the empty string, so `==` fails and `!=` succeeds.
All constraints must hold.
"""

from __future__ import annotations

import functools
import ipaddress
from collections.abc import Iterable, Iterator
from typing import assert_never

from stackd.base.errors import StackdError
from stackd.base.records import Pairs
from stackd.engine.state.model import Node
from stackd.engine.state.status import NodeStatus
from stackd.spec.syntax.constraints import Attribute, Constraint, parse

NODE_LABEL = "node.labels."
ENGINE_LABEL = "engine.labels."


def matches(constraints: Iterable[str], node: Node, status: NodeStatus) -> bool:
    """Return True if the node satisfies all `constraints`. An invalid constraint matches no node."""
    for text in constraints:
        constraint = parsed(text)
        if constraint is None or not satisfies(constraint, node, status):
            return False
    return True


def satisfies(constraint: Constraint, node: Node, status: NodeStatus) -> bool:
    """Return True if the node satisfies the constraint."""
    if constraint.attribute is Attribute.IP:
        return _address_within(status.address, constraint.value) is constraint.equal
    return (value_of(constraint, node, status).lower() == constraint.value.lower()) is constraint.equal


@functools.lru_cache(maxsize=4096)  # a service has few constraints, but they are evaluated for every node
def parsed(text: str) -> Constraint | None:
    """Parse a placement constraint, or return None if it is invalid."""
    try:
        return parse(text)
    except StackdError:
        return None


def value_of(constraint: Constraint, node: Node, status: NodeStatus) -> str:
    """Return the node's value for the constraint's attribute, or "" if it has none."""
    match constraint.attribute:
        case Attribute.NODE_ID:
            return node.id
        case Attribute.HOSTNAME:
            return status.description.hostname
        case Attribute.IP:
            return status.address
        case Attribute.ROLE:
            return node.role
        case Attribute.PLATFORM_OS:
            return status.description.os
        case Attribute.PLATFORM_ARCH:
            return status.description.arch
        case Attribute.NODE_LABEL:
            return _label(node.labels, constraint.label)
        case Attribute.ENGINE_LABEL:
            return _label(status.description.engine_labels, constraint.label)
        case other:
            assert_never(other)


def spread_values(preferences: Iterable[str], node: Node, status: NodeStatus) -> Iterator[str]:
    """Yield the node's value for each placement preference that names a label, or "" if it lacks the label."""
    for preference in preferences:
        if preference.startswith(NODE_LABEL):
            yield dict(node.labels).get(preference.removeprefix(NODE_LABEL), "")
        elif preference.startswith(ENGINE_LABEL):
            yield dict(status.description.engine_labels).get(preference.removeprefix(ENGINE_LABEL), "")


def _label(labels: Pairs, name: str) -> str:
    return next((value for key, value in labels if key == name), "")


def _address_within(address: str, network: str) -> bool:
    """Return True if `address` equals or lies in `network`. A missing address never matches."""
    try:
        return ipaddress.ip_address(address) in ipaddress.ip_network(network, strict=False)
    except ValueError:
        return False
