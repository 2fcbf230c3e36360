"""The rules as text: what is compared here is what the kernel gets."""

from __future__ import annotations

from ipaddress import IPv4Network
from pathlib import Path

from stackd.net.ports.rules import PublishedPort, Target, drop_table, lead, table

WEB = PublishedPort(published=8080, target=80)
DNS = PublishedPort(published=53, target=5353, protocol="udp", host_ip="127.0.0.1")


def test_the_table_is_the_reviewed_one() -> None:
    golden = Path(__file__).with_name("table.nft").read_text()
    assert table("stackd0", IPv4Network("10.213.0.0/20")) == golden


def test_a_port_leads_to_each_of_its_targets_with_the_same_chance() -> None:
    assert lead("stackd0", WEB.place, [Target("10.213.0.2", 80), Target("10.213.0.3", 80)]) == (
        "add chain ip stackd0 tcp_8080\nflush chain ip stackd0 tcp_8080\n"
        "add rule ip stackd0 tcp_8080 meta l4proto tcp dnat ip to numgen random mod 2 map "
        "{ 0 : 10.213.0.2 . 80, 1 : 10.213.0.3 . 80 }\n"
        "add rule ip stackd0 tcp_8080 meta l4proto tcp dnat ip to 10.213.0.2:80\n"
        "add element ip stackd0 published { tcp . 8080 : goto tcp_8080 }\n"
    )


def test_a_port_of_one_address_has_a_map_and_a_chain_of_its_own() -> None:
    text = lead("stackd0", DNS.place, [Target("10.213.0.2", 5353)])
    assert "add element ip stackd0 published_at { 127.0.0.1 . udp . 53 : goto udp_53_at_127.0.0.1 }" in text


def test_a_port_without_targets_is_forwarded_no_more() -> None:
    assert lead("stackd0", WEB.place, []) == (
        "delete element ip stackd0 published { tcp . 8080 }\n"
        "flush chain ip stackd0 tcp_8080\ndelete chain ip stackd0 tcp_8080\n"
    )


def test_every_address_of_the_host_is_one_way_to_say_any() -> None:
    assert PublishedPort(published=8080, target=80, host_ip="0.0.0.0").place == WEB.place


def test_a_table_is_dropped_also_if_it_is_not_there() -> None:
    assert drop_table("stackd0") == "add table ip stackd0\ndelete table ip stackd0\n"
