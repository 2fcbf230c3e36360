"""The text of the nftables rules for published ports."""

from __future__ import annotations

from ipaddress import IPv4Network
from pathlib import Path

from stackd.net.ports.rules import PortTarget, PublishedPort, drop_table, render_port, render_table

WEB = PublishedPort(published=8080, target=80)
DNS = PublishedPort(published=53, target=5353, protocol="udp", host_ip="127.0.0.1")


def test_bridge_nftables_table_matches_the_golden_file() -> None:
    golden = Path(__file__).with_name("table.nft").read_text()
    assert render_table("stackd0", IPv4Network("10.213.0.0/20")) == golden


def test_published_port_rules_pick_each_target_with_equal_probability() -> None:
    assert render_port("stackd0", WEB.host_port, [PortTarget("10.213.0.2", 80), PortTarget("10.213.0.3", 80)]) == (
        "add chain ip stackd0 tcp_8080\nflush chain ip stackd0 tcp_8080\n"
        "add rule ip stackd0 tcp_8080 meta l4proto tcp dnat ip to numgen random mod 2 map "
        "{ 0 : 10.213.0.2 . 80, 1 : 10.213.0.3 . 80 }\n"
        "add rule ip stackd0 tcp_8080 meta l4proto tcp dnat ip to 10.213.0.2:80\n"
        "add element ip stackd0 published { tcp . 8080 : goto tcp_8080 }\n"
    )


def test_port_published_on_one_host_address_gets_its_own_map_entry_and_chain() -> None:
    text = render_port("stackd0", DNS.host_port, [PortTarget("10.213.0.2", 5353)])
    assert "add element ip stackd0 published_at { 127.0.0.1 . udp . 53 : goto udp_53_at_127.0.0.1 }" in text


def test_published_port_rules_are_deleted_when_no_target_is_left() -> None:
    assert render_port("stackd0", WEB.host_port, []) == (
        "delete element ip stackd0 published { tcp . 8080 }\n"
        "flush chain ip stackd0 tcp_8080\ndelete chain ip stackd0 tcp_8080\n"
    )


def test_host_ip_0_0_0_0_is_the_same_as_all_addresses() -> None:
    assert PublishedPort(published=8080, target=80, host_ip="0.0.0.0").host_port == WEB.host_port


def test_table_deletion_rules_also_work_when_the_table_is_missing() -> None:
    assert drop_table("stackd0") == "add table ip stackd0\ndelete table ip stackd0\n"
