"""Tests of which firewall rules count as dropping the tasks' traffic for certain."""

from __future__ import annotations

import pytest

from stackd.net.firewall.iptables import IptablesFilter
from stackd.net.firewall.rules import Packet

OUTBOUND = Packet("stackd0", "eth0")


@pytest.mark.parametrize(
    ("policy", "rules", "drops"),
    [
        ("ACCEPT", [], False),
        ("DROP", [], True),
        ("DROP", ["FORWARD -i stackd+ -j ACCEPT"], False),
        ("DROP", ["FORWARD -s 10.0.0.0/8 -j ACCEPT"], False),
        ("DROP", ["FORWARD -i docker0 ! -o docker0 -j ACCEPT", "FORWARD -p icmp -j ACCEPT"], True),
        ("DROP", ["FORWARD -m conntrack --ctstate RELATED,ESTABLISHED,DNAT -j ACCEPT"], True),
        ("ACCEPT", ["FORWARD -s 203.0.113.9/32 -j DROP"], False),
        ("ACCEPT", ["FORWARD ! -i stackd0 -j DROP"], False),
        ("ACCEPT", ['FORWARD -j LOG --log-prefix "it\'s -j ACCEPT"', "FORWARD -j REJECT"], True),
        ("ACCEPT", ['FORWARD -i stackd0 -m comment --comment "-j" -j DROP'], True),
        ("ACCEPT", ["FORWARD -j own", "own -j DROP"], True),
        ("ACCEPT", ["FORWARD -j own", "own -s 198.51.100.0/24 -j RETURN", "own -j DROP"], False),
        ("ACCEPT", ["FORWARD -p tcp -j own", "own -j DROP"], False),
    ],
)
def test_chain_drops_a_packet_only_if_no_address_or_port_could_pass(policy: str, rules: list[str], drops: bool) -> None:
    listing = "\n".join([f"-P FORWARD {policy}", "-N own", *(f"-A {rule}" for rule in rules)])
    (chain,) = IptablesFilter("iptables", 4, listing).base_chains
    assert chain.drops(OUTBOUND) is drops
