"""The accept rules that stackd's devices need in a firewall that drops by default. No I/O."""

from __future__ import annotations

import enum
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from stackd.net.constants import MESH_DEVICE, MIRROR_PORT_RANGE, MIRROR_PORTS, vxlan_port
from stackd.net.firewall.rules import BaseChain, Hook
from stackd.net.kernel.host_interfaces import HostInterfaces

COMMENT_PREFIX = "stackd: "
"""Prefix of the comment that marks a rule in the administrator's chains as stackd's."""


class Traffic(enum.StrEnum):
    """The packets that an accept rule matches. The value is part of the rule's comment."""

    ANY = "all"
    PUBLISHED = "published ports"
    REPLIES = "replies"
    VXLAN = "VXLAN"
    MIRRORS = "mirrors"


_IPTABLES_MATCHES = {
    Traffic.ANY: "",
    Traffic.PUBLISHED: " -m conntrack --ctstate DNAT",
    Traffic.REPLIES: " -m conntrack --ctstate RELATED,ESTABLISHED",
    Traffic.VXLAN: " -p udp --dport {port}",
    Traffic.MIRRORS: f" -p tcp --dport {MIRROR_PORTS[0]}:{MIRROR_PORTS[-1]}",
}
_NFTABLES_MATCHES = {
    Traffic.ANY: "",
    Traffic.PUBLISHED: " ct status dnat",
    Traffic.REPLIES: " ct state established,related",
    Traffic.VXLAN: " udp dport {port}",
    Traffic.MIRRORS: f" tcp dport {MIRROR_PORT_RANGE}",
}


@dataclass(frozen=True, slots=True)
class AcceptRule:
    """A rule that accepts packets of an IP `version` which arrive on a device or, if `is_outgoing`, leave by it."""

    hook: Hook
    version: int
    device: str
    traffic: Traffic
    is_outgoing: bool = False

    @property
    def comment(self) -> str:
        """Return the comment by which the rule is recognized in a listing."""
        return f"{COMMENT_PREFIX}{self.traffic} {'to' if self.is_outgoing else 'from'} {self.device}"

    def for_iptables(self) -> str:
        """Return the rule in the syntax of iptables, without the chain."""
        device = f"{'-o' if self.is_outgoing else '-i'} {self.device}"
        match = _IPTABLES_MATCHES[self.traffic].format(port=vxlan_port())
        return f'{device}{match} -m comment --comment "{self.comment}" -j ACCEPT'

    def for_nftables(self) -> str:
        """Return the rule in the syntax of nft, without the chain."""
        device = f'{"oifname" if self.is_outgoing else "iifname"} "{self.device}"'
        match = _NFTABLES_MATCHES[self.traffic].format(port=vxlan_port())
        return f'meta nfproto ipv{self.version} {device}{match} accept comment "{self.comment}"'


def needed_rules(host: HostInterfaces) -> tuple[AcceptRule, ...]:
    """Return the accept rules for the devices that stackd has on a host."""
    return tuple(_needed_rules(host))


def rules_for(chain: BaseChain, needed: Sequence[AcceptRule]) -> list[AcceptRule]:
    """Return the accept rules that belong at the end of a chain. A chain that accepts by default needs none."""
    return [rule for rule in needed if chain.drops_by_default and rule.hook is chain.hook and rule.version in chain.versions]


def is_in_place(comments: Sequence[str], wanted: Sequence[AcceptRule]) -> bool:
    """Return True if a chain whose rules have these `comments` ends with the `wanted` rules, and has no others of stackd."""
    first = next((number for number, text in enumerate(comments) if text.startswith(COMMENT_PREFIX)), len(comments))
    return list(comments[first:]) == [rule.comment for rule in wanted]


def _needed_rules(host: HostInterfaces) -> Iterator[AcceptRule]:
    for bridge in host.task_bridges:
        yield AcceptRule(Hook.FORWARD, 4, bridge, Traffic.ANY)
        yield AcceptRule(Hook.FORWARD, 4, bridge, Traffic.REPLIES, is_outgoing=True)
        yield AcceptRule(Hook.FORWARD, 4, bridge, Traffic.PUBLISHED, is_outgoing=True)
    if host.has(MESH_DEVICE):  # DNAT also matches the replies of a connection
        yield AcceptRule(Hook.FORWARD, 4, MESH_DEVICE, Traffic.PUBLISHED)
        yield AcceptRule(Hook.FORWARD, 4, MESH_DEVICE, Traffic.PUBLISHED, is_outgoing=True)
    for device in host.wireguard_devices:  # decrypted packets pass the firewall a second time
        yield AcceptRule(Hook.INPUT, 6, device, Traffic.VXLAN)
        yield AcceptRule(Hook.OUTPUT, 6, device, Traffic.VXLAN, is_outgoing=True)
        if host.has_ipv4_route(device):
            for traffic in (Traffic.VXLAN, Traffic.MIRRORS):
                yield AcceptRule(Hook.INPUT, 4, device, traffic)
                yield AcceptRule(Hook.OUTPUT, 4, device, traffic, is_outgoing=True)
