"""The filter that isolates tasks from each other on the node-local bridge."""

from __future__ import annotations

from ipaddress import IPv4Network

from stackd.net.overlay.isolation import Gate, chain, let_in

OWN = IPv4Network("10.213.0.0/20")


def a_gate(number: int, *networks: str, bare: tuple[str, ...] = ()) -> Gate:
    return Gate(f"10.213.0.{number}", OWN, frozenset((*networks, *bare)), frozenset(bare))


def test_isolation_filter_allows_no_peers_when_all_tasks_have_overlay_addresses() -> None:
    assert let_in({"a": a_gate(2, "front"), "b": a_gate(3, "front", "back"), "c": a_gate(4)}) == {"a": (), "b": (), "c": ()}


def test_isolation_filter_connects_a_task_without_an_overlay_address_to_its_network_peers() -> None:
    old, both, front, back = a_gate(2, bare=("front",)), a_gate(3, "front", "back"), a_gate(4, "front"), a_gate(5, "back")
    assert let_in({"old": old, "both": both, "front": front, "back": back}) == {
        "old": ("10.213.0.3", "10.213.0.4"),
        "both": ("10.213.0.2",),
        "front": ("10.213.0.2",),
        "back": (),
    }


def test_isolation_rules_filter_only_traffic_from_the_node_local_bridge() -> None:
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


def test_isolation_rules_on_a_docker_network_allow_its_gateway_and_skip_ipv6() -> None:
    rules = chain(Gate("172.17.0.5", IPv4Network("172.17.0.0/16"), gateway="172.17.255.254"), "eth0", ())
    assert "ip saddr 172.17.0.0/16 ip saddr != 172.17.255.254 drop" in rules
    assert "ipv6" not in rules
