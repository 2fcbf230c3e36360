"""The commands with which an administrator lets stackd's traffic through each kind of firewall. No I/O."""

from __future__ import annotations

import shlex
from dataclasses import dataclass

UFW, FIREWALLD, NFTABLES, IPTABLES = "ufw", "firewalld", "nftables", "iptables"

_RELOAD = "firewall-cmd --reload"


@dataclass(frozen=True, slots=True)
class Firewall:
    """A host's active firewall. `name` is "" if it has none. For plain nftables, `chain` is the family, table and name of the
    chain that filters.
    """

    name: str = ""
    chain: str = ""


def open_port(firewall: Firewall, source: str, port: int | str, protocol: str) -> str:
    """Return the shell command that opens a port, or a range such as "2377-2379", for the address or subnet `source`."""
    is_v6, ports = ":" in source, str(port).replace("-", ":")
    if firewall.name == FIREWALLD:
        return f"firewall-cmd --permanent --add-rich-rule='{rich_rule(source, port, protocol)}' && {_RELOAD}"
    if firewall.name == NFTABLES:
        return f"nft insert rule {_chain(firewall)} {'ip6' if is_v6 else 'ip'} saddr {source} {protocol} dport {port} accept"
    if firewall.name == IPTABLES:
        return f"{'ip6tables' if is_v6 else 'iptables'} -I INPUT -s {source} -p {protocol} --dport {ports} -j ACCEPT"
    return f"ufw allow from {source} to any port {ports} proto {protocol}"


def allow_forwarding(firewall: Firewall, device: str) -> str:
    """Return the shell commands that let a firewall forward packets from and to one of stackd's or Docker's devices."""
    if firewall.name == UFW:
        return f"ufw route allow in on {device} && ufw route allow out on {device}"
    if firewall.name == FIREWALLD:
        return f"firewall-cmd --permanent --zone=trusted --add-interface={device} && {_RELOAD}"
    if firewall.name == NFTABLES:
        return " && ".join(f"nft insert rule {_chain(firewall)} {key} {device} accept" for key in ("iifname", "oifname"))
    return " && ".join(f"iptables -I FORWARD {key} {device} -m comment --comment tasks -j ACCEPT" for key in ("-i", "-o"))


def rich_rule(source: str, port: int | str, protocol: str) -> str:
    """Return the rich rule of firewalld that opens a port for the address or subnet `source`."""
    return f"rule family=ipv{6 if ':' in source else 4} source address={source} port port={port} protocol={protocol} accept"


def _chain(firewall: Firewall) -> str:
    return shlex.join(firewall.chain.split())
