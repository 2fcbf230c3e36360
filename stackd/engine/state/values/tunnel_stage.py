"""The stages in which a cluster moves all of its tasks' traffic into the WireGuard tunnel, and how nodes report them.

The cluster takes one step when every node has reported the current stage. Nodes in neighbouring stages can talk to each other,
so no step loses traffic, in either direction (design/networks).

A step also waits for a node that is down, whose kernel may still carry traffic.
"""

from __future__ import annotations

import enum
from ipaddress import IPv4Network

TUNNEL_ADDRESSES = IPv4Network("240.83.0.0/16")
"""The nodes' stable addresses inside the tunnel. The range is reserved (RFC 1112), so no LAN, VPN or provider uses it."""

TUNNEL_PATH = "tunnel"
"""Name of the probes that check the tunnel before it carries traffic."""

STAGE = "tunnel-stage:"
"""Prefix of the string in a node's feature list that gives the stage which its networks have applied and saved."""

ERROR = "tunnel-error:"
"""Prefix of the string in a node's feature list that says why its WireGuard device doesn't work."""

MESH_IN_CLEAR_TEXT = "mesh-outside-tunnel"
MESH_IN_TUNNEL = "mesh-in-tunnel"
"""The strings by which a node in the routing mesh reports the path that it forwards connections on."""


class TunnelStage(enum.IntEnum):
    """The paths on which nodes send and accept the traffic of plain networks and of the routing mesh."""

    OFF = 0
    CHECKING = 1
    """The tunnel is up and is probed. Nodes send in clear text, and accept both paths."""
    SWITCHING = 2
    """Nodes send through the tunnel, and accept both paths."""
    ON = 3
    """Nodes neither send nor accept clear text."""

    @property
    def sends_in_tunnel(self) -> bool:
        return self >= TunnelStage.SWITCHING
