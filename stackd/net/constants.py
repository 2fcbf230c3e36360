"""The ports, device names and addresses that stackd uses between hosts. Firewalls must know them too."""

from __future__ import annotations

from ipaddress import IPv6Network

DEFAULT_VXLAN_PORT = 2377
"""UDP port for VXLAN. The standard port isn't used: Docker Swarm may run on the same host with that port and the same IDs."""

WIREGUARD_PORT = 2378
"""UDP port for WireGuard."""

MIRROR_PORTS = range(23400, 23656)
"""TCP ports of the mirrors' links, by the mirror's number. They are used only inside the WireGuard tunnel."""
MIRROR_PORT_RANGE = f"{MIRROR_PORTS[0]}-{MIRROR_PORTS[-1]}"

MESH_DEVICE = "stackd-mesh"
"""Name of the routing mesh's VXLAN device."""

WIREGUARD_DEVICE_PREFIX = "sdwg"

TUNNEL_NETWORK = IPv6Network("fd53:7461:636b:6400::/64")
"""The unique local addresses (RFC 4193) that hosts have inside the WireGuard tunnel."""

_vxlan_port = DEFAULT_VXLAN_PORT


def vxlan_port() -> int:
    """Return the UDP port for VXLAN in this node's cluster."""
    return _vxlan_port


def use_vxlan_port(port: int) -> None:
    """Set the UDP port for VXLAN, or restore the default for 0. A cluster's port never changes, so the daemon calls this only
    before it starts its agent.
    """
    global _vxlan_port
    _vxlan_port = port or DEFAULT_VXLAN_PORT
