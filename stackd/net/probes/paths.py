"""The paths between nodes that are probed, and which nodes probe each other. No I/O."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence

from stackd.base.records import Record
from stackd.engine.state.values import ENCRYPTED_PATH, MESH_PATH, OVERLAY_PATH
from stackd.engine.state.values.tunnel_stage import TUNNEL_PATH, TunnelStage
from stackd.net.desired_state import TunnelHost
from stackd.net.overlay.tunnel import inner_mtu, version_of
from stackd.net.overlay.wireguard import payload_mtu
from stackd.net.overlay.wireguard_config import tunnel_address

OVERLAY = OVERLAY_PATH
ENCRYPTED = ENCRYPTED_PATH
MESH = MESH_PATH

PATH_NAMES = {OVERLAY: "overlay networks", ENCRYPTED: "encrypted networks", MESH: "the routing mesh", TUNNEL_PATH: "the tunnel"}

PROBES_FEATURE = "probes-paths"
"""Feature flag by which a node tells managers that it can send and receive probes."""

MAX_PEERS = 32
"""Maximum number of nodes that one node probes. In a cluster with more, the cost for each node stays the same."""


class ProbePeers(Record):
    """A node's own address (`here`), and the addresses of the nodes with which it exchanges probes."""

    here: str = ""
    hosts: tuple[str, ...] = ()
    tunnel_stage: TunnelStage = TunnelStage.OFF
    tunnel: tuple[TunnelHost, ...] = ()
    """The addresses of all of these nodes inside WireGuard, while the cluster encrypts all traffic or is about to."""
    path_mtu: int = 0
    """The cluster's limit for the size of packets between hosts, or 0."""

    def destination(self, path: str, host: str) -> str:
        """Return the address to which the VXLAN packets of a path's probes for `host` are sent."""
        if path == ENCRYPTED:
            return tunnel_address(host)
        if path == TUNNEL_PATH or self.tunnel_stage.sends_in_tunnel:
            return next((entry.address for entry in self.tunnel if entry.host == host), host)
        return host

    def endpoint(self, host: str) -> str:
        """Return the real address of the node that is known as `host`."""
        return next((entry.endpoint for entry in self.tunnel if entry.host == host), host)

    def packet_bytes(self, path: str, path_mtu: int) -> int:
        """Return the size of a task's largest packet on a path, if the MTU between the hosts is `path_mtu`."""
        if path == ENCRYPTED:
            return inner_mtu(payload_mtu(path_mtu), 6)
        if self.tunnel_stage.sends_in_tunnel:
            path_mtu = payload_mtu(path_mtu)
        return inner_mtu(path_mtu, version_of([self.here]))


def choose_peers(here: str, hosts: Sequence[str]) -> ProbePeers:
    """Choose the nodes that exchange probes with the node at `here`, from the sorted addresses of all nodes that can.

    They are its nearest neighbours on both sides, with the addresses forming a ring. So if A is B's peer, B is A's.
    """
    place = bisect_left(hosts, here)
    if place == len(hosts) or hosts[place] != here:
        return ProbePeers()
    near = {hosts[(place + offset) % len(hosts)] for offset in range(-MAX_PEERS // 2, MAX_PEERS // 2 + 1)}
    return ProbePeers(here=here, hosts=tuple(sorted(host for host in near - {here} if (":" in host) == (":" in here))))
