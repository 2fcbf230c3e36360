"""The text of the routing mesh's nftables rules."""

from __future__ import annotations

from pathlib import Path

from stackd.net.routing_mesh.desired_state import HostWeight, MeshPort
from stackd.net.routing_mesh.rules import MAX_CHOICES, mark_of, render_table

HERE, OTHER, THIRD = "192.0.2.1", "192.0.2.2", "192.0.2.3"


def a_port(number: int, **tasks: int) -> MeshPort:
    hosts = {"here": HERE, "other": OTHER, "third": THIRD}
    shares = tuple(HostWeight(host=hosts[name], tasks=count) for name, count in tasks.items())
    return MeshPort(protocol="tcp", number=number, service="shop_web", shares=shares)


def test_routing_mesh_table_matches_the_golden_file() -> None:
    ports = [a_port(80, here=1), a_port(8080, here=1, other=2), a_port(8081, third=1)]
    assert render_table((OTHER, THIRD), ports, HERE) == Path(__file__).with_name("mesh.nft").read_text()


def test_routing_mesh_weights_hosts_proportionally_when_there_are_many_tasks() -> None:
    text = render_table((OTHER,), [a_port(80, here=3000, other=1000)], HERE)
    assert text.count(": accept") == MAX_CHOICES * 3 // 4
    assert text.count(": goto to_c0000202") == MAX_CHOICES // 4


def test_routing_mesh_firewall_mark_is_derived_from_the_host_address() -> None:
    assert [f"{mark_of(host):#x}" for host in (OTHER, "10.1.2.3")] == ["0x53000202", "0x53010203"]
