"""The addresses of hosts inside the WireGuard tunnel, and the peers' configuration in the format of `wg`. No I/O."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from ipaddress import ip_address

from stackd.net.constants import TUNNEL_NETWORK, WIREGUARD_PORT
from stackd.net.desired_state import WireGuardPeer

KEEPALIVE_SECONDS = 15
"""Interval of the packets that keep a router's NAT entry alive, and that announce a new address while the daemon is stopped."""

SESSION_SECONDS = 180
"""Time after a handshake at which WireGuard gives its session up."""


@dataclass(frozen=True, slots=True)
class LivePeer:
    """A peer as the device has it. `endpoint` is the HOST:PORT from which its last packet came, or else the configured one.
    `handshake_at` is a Unix time, or 0.
    """

    key: str
    endpoint: str
    handshake_at: int


def tunnel_address(host: str) -> str:
    """Return the IPv6 address inside the WireGuard tunnel that is derived from the IP address `host`."""
    address = ip_address(host)
    number = int(address) if address.version == 4 else int.from_bytes(hashlib.sha256(address.packed).digest()[:8])
    return str(TUNNEL_NETWORK[number])


def parse_dump(dump: str) -> dict[str, LivePeer]:
    """Return the peers in the output of `wg show DEVICE dump`, by each of their addresses inside the tunnel."""
    found = {}
    for line in dump.splitlines()[1:]:
        key, _, endpoint, allowed, handshake_at, *_ = line.split("\t")
        for network in allowed.split(","):
            found[network.partition("/")[0]] = LivePeer(key, endpoint, int(handshake_at))
    return found


def inner_address(peer: WireGuardPeer) -> str:
    """Return the address inside the tunnel that identifies a peer through changes of its key."""
    return peer.tunnel.address if peer.tunnel is not None else tunnel_address(peer.host)


def render_peers(
    peers: Sequence[WireGuardPeer], before: Sequence[WireGuardPeer], live: Mapping[str, LivePeer], now: float
) -> str:
    """Return the `[Peer]` sections for other hosts. `before` are the peers that were configured last, and `now` is the Unix
    time.

    During a key rotation, a host's next key is added as a second peer, which may complete handshakes but carries no traffic.
    """
    former = {inner_address(peer): peer.endpoint for peer in before}
    text = ""
    for peer in peers:
        has_moved = former.get(inner_address(peer), peer.endpoint) != peer.endpoint
        found = live.get(inner_address(peer)) or live.get(tunnel_address(peer.host))
        endpoint = _endpoint(peer, found, now, has_moved=has_moved)
        allowed = ", ".join(sorted({inner_address(peer), tunnel_address(peer.host)}))
        keepalive = KEEPALIVE_SECONDS if peer.tunnel is not None else 0
        text += f"[Peer]\nPublicKey = {peer.key}\nEndpoint = {endpoint}\nAllowedIPs = {allowed}\n"
        text += f"PersistentKeepalive = {keepalive}\n"
        if peer.next:
            text += f"[Peer]\nPublicKey = {peer.next}\nEndpoint = {endpoint}\n"
    return text


def _endpoint(peer: WireGuardPeer, live: LivePeer | None, now: float, *, has_moved: bool) -> str:
    """Return the HOST:PORT for a peer. What WireGuard has learned is kept: only it knows the port that a NAT router has chosen,
    and it sees a new address before the managers do.
    """
    host = f"[{peer.endpoint}]" if ":" in peer.endpoint else peer.endpoint
    if live is not None:
        if live.endpoint.rpartition(":")[0] == host:
            return live.endpoint
        if not has_moved and now - live.handshake_at < SESSION_SECONDS:
            return live.endpoint
    return f"{host}:{WIREGUARD_PORT}"
