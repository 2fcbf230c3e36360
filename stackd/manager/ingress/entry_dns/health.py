"""Judges whether an entry node's public addresses should get visitors. No I/O."""

from __future__ import annotations

import enum
from collections.abc import Mapping
from typing import NamedTuple

from stackd.api.agent.networks import INGRESS_FEATURE
from stackd.base.ids import NodeId
from stackd.base.time import MINUTE, SECOND, Duration, Instant
from stackd.engine.slots.slots import is_shutting_down
from stackd.engine.state.model import Node
from stackd.engine.state.nodes.versions import is_outdated
from stackd.engine.state.routes.entry_dns import public_addresses
from stackd.engine.state.routes.lookups import ingress_ports
from stackd.engine.state.status import NodeStatus
from stackd.engine.state.values import Availability, NodeState
from stackd.engine.state.view import View
from stackd.manager.core.lookup import node_name


class Condition(NamedTuple):
    """The known state of a node's proxy. With a `grace_ns`, it is a failure once it has lasted that long."""

    text: str
    grace_ns: Duration | None = None


WORKS = Condition("works")
RECONNECTS = Condition("is reconnecting")
"""As after a restart of its daemon or a change of leader. The dispatcher limits that time."""

SHUTS_DOWN = Condition("is shutting down", Duration(0))
IS_DOWN = Condition("is down", Duration(5 * SECOND))
"""The leader probes an entry node's host only once the node is down, which takes a second or two."""

LACKS_PROXY = Condition("has no working proxy", Duration(15 * SECOND))
IS_UNATTENDED = Condition("has no working daemon", Duration(5 * MINUTE))
"""Its host answers, so its proxy probably serves. But that falls behind as tasks move, and doesn't return after a reboot."""


class Health(enum.IntEnum):
    """The fitness of an address for visitors, best first."""

    SERVING = enum.auto()
    UNSURE = enum.auto()
    DRAINED = enum.auto()
    FAILED = enum.auto()


class Address(NamedTuple):
    """A public address of an entry node. `working_ns` is the time for which its proxy has worked without a break."""

    node: str
    health: Health
    reason: str
    working_ns: Duration | None = None


Spells = Mapping[NodeId, tuple[Condition, Instant]]
"""The condition of each entry node, and the time at which this leader first saw it."""


def condition_of(status: NodeStatus | None) -> Condition:
    if status is None:
        return IS_DOWN
    if is_shutting_down(status):
        return SHUTS_DOWN
    if status.state is NodeState.DOWN:
        return IS_UNATTENDED if status.host_answers or status.trouble else IS_DOWN
    if status.state is NodeState.UNKNOWN or (status.state is NodeState.DISCONNECTED and not status.is_unhealthy):
        return RECONNECTS
    if is_outdated(status):
        return IS_UNATTENDED
    if status.description.is_proxy_down or INGRESS_FEATURE not in status.description.features:
        return LACKS_PROXY
    return WORKS


def entry_nodes(view: View) -> list[Node]:
    """Return the entry nodes that have a public address."""
    return [node for node in view.ingress_nodes() if ingress_ports(node) and public_addresses(node.labels)]


def follow_conditions(view: View, before: Spells, now: Instant) -> Spells:
    """Return the present spells. One that goes on keeps its beginning, unless the cluster's time was set back."""
    spells = {}
    for node in entry_nodes(view):
        condition = condition_of(view.node_statuses.get(node.id))
        former, since = before.get(node.id, (None, now))
        goes_on = former == condition or {former, condition} == {WORKS, RECONNECTS}  # a proxy needs no connection
        spells[node.id] = condition, min(since, now) if goes_on else now
    return spells


def judge_addresses(view: View, spells: Spells, now: Instant) -> dict[str, Address]:
    """Return the listed addresses. One that several nodes have, as after a server was installed again, counts for the best."""
    addresses: dict[str, Address] = {}
    for node in entry_nodes(view):
        condition, since = spells[node.id]
        judged = _judge(node_name(view, node.id), node.availability, condition, Duration(now - since))
        for address in public_addresses(node.labels):
            if address not in addresses or judged.health < addresses[address].health:
                addresses[address] = judged
    return addresses


def _judge(name: str, availability: Availability, condition: Condition, lasted_ns: Duration) -> Address:
    if condition.grace_ns is not None and lasted_ns >= condition.grace_ns:
        return Address(name, Health.FAILED, condition.text)
    working_ns = lasted_ns if condition == WORKS else None
    if availability is Availability.DRAIN:
        return Address(name, Health.DRAINED, "is drained", working_ns)
    return Address(name, Health.SERVING if condition == WORKS else Health.UNSURE, condition.text, working_ns)
