"""Facts about networks and published ports that both the allocator and the nodes rely on."""

from __future__ import annotations

from stackd.engine.state.model import NODE_LOCAL
from stackd.spec.stack import NetworkSpec

PREDEFINED = frozenset({"bridge", "host", "none"})
"""Names of the predefined networks that exist on every node."""

BRIDGE_DRIVER = "bridge"

DYNAMIC_FIRST = 30_000
DYNAMIC_LAST = 32_767
"""Range of dynamic ports, used when a service publishes a port without a number (semantics 15.3)."""


def has_managed_addresses(spec: NetworkSpec) -> bool:
    """Return True if stackd manages the IP addresses of a network with this spec."""
    return spec.driver not in NODE_LOCAL and spec.ipam_driver in ("", "default")
