"""Instructions for opening a path between nodes on which probes don't arrive. No I/O."""

from __future__ import annotations

from stackd.engine.state.values import NodeDescription
from stackd.engine.state.values.tunnel_stage import STAGE, TUNNEL_ADDRESSES, TUNNEL_PATH, TunnelStage
from stackd.net.constants import MESH_DEVICE, TUNNEL_NETWORK, WIREGUARD_PORT, vxlan_port
from stackd.net.firewall.commands import FIREWALLD, IPTABLES, NFTABLES, UFW, Firewall, open_port
from stackd.net.probes.paths import ENCRYPTED, MESH, OVERLAY

_INSIDE_WIREGUARD = {ENCRYPTED: TUNNEL_NETWORK, TUNNEL_PATH: TUNNEL_ADDRESSES}
"""The paths that go through WireGuard, each with the addresses that it uses inside."""


def carrier_of(path: str, node: NodeDescription) -> str:
    """Return the path that must be open for the probes of `path` to reach a node."""
    in_tunnel = {f"{STAGE}{stage.value}" for stage in TunnelStage if stage.sends_in_tunnel}
    if path == OVERLAY and in_tunnel.intersection(node.features):
        return TUNNEL_PATH
    return path


def port_of(path: str) -> int:
    """Return the UDP port that a path uses between hosts."""
    return WIREGUARD_PORT if path in _INSIDE_WIREGUARD else vxlan_port()


def how_to_open(path: str, firewall: Firewall, sender: str) -> str:
    """Return the instruction that lets a path's packets from the address `sender` reach a node with this firewall."""
    if path == MESH:
        return f"check the daemon's log for errors about {MESH_DEVICE}, and the sender's too; {vxlan_port()}/udp is open"
    port = port_of(path)
    if firewall.name in (UFW, FIREWALLD):
        advice = f"run `{open_port(firewall, sender, port, 'udp')}`"
    else:
        own = f" with `{open_port(firewall, sender, port, 'udp')}`" if firewall.name in (IPTABLES, NFTABLES) else ""
        ufw, firewalld = (open_port(Firewall(name), sender, port, "udp") for name in (UFW, FIREWALLD))
        advice = f"open {port}/udp for {sender}{own} (ufw: `{ufw}`; firewalld: `{firewalld}`)"
    if path in _INSIDE_WIREGUARD and firewall.name in (UFW, IPTABLES, NFTABLES):
        inside = open_port(firewall, str(_INSIDE_WIREGUARD[path]), vxlan_port(), "udp")
        advice += f"; if its last rule rejects everything, also run `{inside}`"
    return f"{advice}; check firewalls between the hosts too, such as a cloud's security group"


def how_to_cross_nat(node: str, firewall: Firewall, sender: str) -> str:
    """Return the instruction that lets the VXLAN packets from the address `sender` reach a node behind a NAT router."""
    advice = (
        f"run `stackd cluster update --encrypt-traffic` on a manager, so that {node} opens the path itself, or forward "
        f"{vxlan_port()}/udp to {node} in its router or its cloud's security group"
    )
    if firewall.name:
        advice += f"; its own firewall may also need `{open_port(firewall, sender, vxlan_port(), 'udp')}`"
    return advice
