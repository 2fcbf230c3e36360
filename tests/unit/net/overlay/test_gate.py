"""Whom tasks let in from the node's own network."""

from __future__ import annotations

from ipaddress import IPv4Network

from stackd.net.overlay.isolation import Gate, chain, let_in

OWN = IPv4Network("10.213.0.0/20")


def a_gate(number: int, *networks: str, bare: tuple[str, ...] = ()) -> Gate:
    return Gate(f"10.213.0.{number}", OWN, frozenset((*networks, *bare)), frozenset(bare))


def test_tasks_with_addresses_on_their_networks_let_nobody_in() -> None:
    assert let_in({"a": a_gate(2, "front"), "b": a_gate(3, "front", "back"), "c": a_gate(4)}) == {"a": (), "b": (), "c": ()}


def test_who_has_no_address_on_a_network_and_the_others_there_let_each_other_in() -> None:
    old, both, front, back = a_gate(2, bare=("front",)), a_gate(3, "front", "back"), a_gate(4, "front"), a_gate(5, "back")
    assert let_in({"old": old, "both": both, "front": front, "back": back}) == {
        "old": ("10.213.0.3", "10.213.0.4"),
        "both": ("10.213.0.2",),
        "front": ("10.213.0.2",),
        "back": (),
    }


def test_the_rules_are_about_the_nodes_own_network_alone() -> None:
    assert (
        chain(a_gate(3), "eth0", ("10.213.0.2",))
        == """\
    chain gate {
        type filter hook prerouting priority raw
        iifname "eth0" ip saddr { 10.213.0.2 } accept
        iifname "eth0" ip saddr 10.213.0.0/20 ip saddr != 10.213.0.1 drop
        iifname "eth0" meta nfproto ipv6 ether saddr != 02:42:0a:d5:00:01 drop
    }
"""
    )
    assert "accept" not in chain(a_gate(3), "eth0", ())


def test_in_an_engines_network_the_host_is_where_the_engine_says() -> None:
    rules = chain(Gate("172.17.0.5", IPv4Network("172.17.0.0/16"), gateway="172.17.255.254"), "eth0", ())
    assert "ip saddr 172.17.0.0/16 ip saddr != 172.17.255.254 drop" in rules
    assert "ipv6" not in rules
