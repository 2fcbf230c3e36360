"""Instructions for opening a path between nodes on which probes don't arrive. No I/O."""

from __future__ import annotations

from stackd.net.constants import MESH_DEVICE, TUNNEL_NETWORK, WIREGUARD_PORT, vxlan_port
from stackd.net.firewall.commands import FIREWALLD, IPTABLES, NFTABLES, UFW, Firewall, open_port
from stackd.net.probes.paths import ENCRYPTED, MESH


def port_of(path: str) -> int:
    """Return the UDP port that a path uses between hosts."""
    return WIREGUARD_PORT if path == ENCRYPTED else vxlan_port()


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
    if path == ENCRYPTED and firewall.name in (UFW, IPTABLES, NFTABLES):
        inside = open_port(firewall, str(TUNNEL_NETWORK), vxlan_port(), "udp")
        advice += f"; if its last rule rejects everything, also run `{inside}`"
    return f"{advice}; check firewalls between the hosts too, such as a cloud's security group"
