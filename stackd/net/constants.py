"""The ports, device names and addresses that stackd uses between hosts. Firewalls must know them too."""

from __future__ import annotations

from ipaddress import IPv6Network

VXLAN_PORT = 2377
"""UDP port for VXLAN. The standard port isn't used: Docker Swarm may run on the same host with that port and the same IDs."""

WIREGUARD_PORT = 2378
"""UDP port for WireGuard."""

MESH_DEVICE = "stackd-mesh"
"""Name of the routing mesh's VXLAN device."""

WIREGUARD_DEVICE_PREFIX = "sdwg"

TUNNEL_NETWORK = IPv6Network("fd53:7461:636b:6400::/64")
"""The unique local addresses (RFC 4193) that hosts have inside the WireGuard tunnel."""
