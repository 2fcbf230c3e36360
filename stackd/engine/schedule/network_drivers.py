"""Finds the network drivers that a node needs for a task."""

from __future__ import annotations

from stackd.engine.state.model import NODE_LOCAL, OVERLAY
from stackd.engine.state.view import View
from stackd.spec.stack import TaskSpec

ENCRYPTED = "encrypted"
"""Pseudo network driver that a node advertises if it supports encrypted networks."""


def network_drivers(view: View, spec: TaskSpec) -> list[str]:
    """Return the network drivers that a node needs for a spec, excluding those built into stackd or present on every node."""
    specs = [row.spec for one in spec.networks if (row := view.networks.get(one.network)) is not None]
    drivers = {one.driver for one in specs} - {OVERLAY, *NODE_LOCAL}
    return sorted(drivers | ({ENCRYPTED} if any(one.is_encrypted for one in specs) and any_node_encrypts(view) else set()))


def any_node_encrypts(view: View) -> bool:
    """Return True if any node supports encrypted networks.

    If so, tasks on such networks are scheduled only on those nodes. Otherwise encrypted networks are local to each node.
    """
    return any(f"network:{ENCRYPTED}" in status.description.features for status in view.node_statuses.values())
