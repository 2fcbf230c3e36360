"""The filter that isolates tasks from each other on the node-local bridge."""

from __future__ import annotations

from ipaddress import IPv4Network

from stackd.net.overlay.isolation import IsolationFilter, allowed_peers, render_chain

OWN = IPv4Network("10.213.0.0/20")


def a_filter(number: int, *networks: str, bare: tuple[str, ...] = ()) -> IsolationFilter:
    return IsolationFilter(f"10.213.0.{number}", OWN, frozenset((*networks, *bare)), frozenset(bare))


def test_tasks_cannot_reach_each_other_over_the_node_bridge_when_all_have_overlay_addresses() -> None:
    assert allowed_peers({"a": a_filter(2, "front"), "b": a_filter(3, "front", "back"), "c": a_filter(4)}) == {
        "a": (),
        "b": (),
        "c": (),
    }


def test_task_without_an_overlay_address_may_reach_its_network_peers_over_the_node_bridge() -> None:
    old, both, front, back = (
        a_filter(2, bare=("front",)),
        a_filter(3, "front", "back"),
        a_filter(4, "front"),
        a_filter(5, "back"),
    )
    assert allowed_peers({"old": old, "both": both, "front": front, "back": back}) == {
        "old": ("10.213.0.3", "10.213.0.4"),
        "both": ("10.213.0.2",),
        "front": ("10.213.0.2",),
        "back": (),
    }


def test_firewall_between_tasks_filters_only_traffic_from_the_node_local_bridge() -> None:
    assert (
        render_chain(a_filter(3), "eth0", ("10.213.0.2",))
        == """\
    chain gate {
        type filter hook prerouting priority raw
        iifname "eth0" ip saddr { 10.213.0.2 } accept
        iifname "eth0" ip saddr 10.213.0.0/20 ip saddr != 10.213.0.1 drop
        iifname "eth0" meta nfproto ipv6 ether saddr != 02:42:0a:d5:00:01 drop
    }
"""
    )
    assert "accept" not in render_chain(a_filter(3), "eth0", ())


def test_firewall_between_tasks_on_a_docker_bridge_allows_the_gateway_and_skips_ipv6() -> None:
    rules = render_chain(IsolationFilter("172.17.0.5", IPv4Network("172.17.0.0/16"), gateway="172.17.255.254"), "eth0", ())
    assert "ip saddr 172.17.0.0/16 ip saddr != 172.17.255.254 drop" in rules
    assert "ipv6" not in rules
