"""VXLAN parameters and forwarding entries for tasks on other nodes."""

from __future__ import annotations

import pytest

from stackd.base.ids import NetworkId, NodeId, ServiceId, TaskId
from stackd.net.desired_state import DesiredNetwork, NetworkMember, NetworkService
from stackd.net.kernel.vxlan import VxlanEntries
from stackd.net.overlay.plan import TUNNEL, AddTunnel, BridgeState, InterfaceState, ObservedState, RemovePort, Veth, plan
from stackd.net.overlay.tunnel import Tunnel, inner_mtu, tunnel_of, vxlan_entries_of
from stackd.net.overlay.wireguard import payload_mtu

FRONT = NetworkId("front")
VETH = Veth("sdt1", FRONT, "eth1", ("10.0.0.2/24",))
AS_WANTED = {("sdt1", "eth1"): InterfaceState(True, frozenset({"10.0.0.2/24"}), frozenset({"10.0.0.0/24"}))}


def a_network(*members: tuple[int, str], vni: int = 4096) -> DesiredNetwork:
    """Build a network from (last address byte, host) pairs, one per task."""
    tasks = tuple(
        NetworkMember(task_id=TaskId(f"t{at}"), node_id=NodeId("n"), slot=at, v4=f"10.0.0.{at}", v6=f"fd00::0:{at}", host=host)
        for at, host in members
    )
    web = NetworkService(id=ServiceId("web"), name="shop_web", stack="shop", members=tasks)
    return DesiredNetwork(id=FRONT, name="shop_front", services=(web,), vni=vni)


def test_vxlan_entries_cover_only_tasks_on_other_hosts() -> None:
    network = a_network((2, ""), (3, "192.0.2.3"))
    hardware = bytes([2, 0x42, 10, 0, 0, 3])
    assert vxlan_entries_of(network, 4) == VxlanEntries({hardware: "192.0.2.3"}, {"10.0.0.3": hardware, "fd00::3": hardware})
    assert tunnel_of(network) == Tunnel(4096, 4)


def test_vxlan_uses_ipv6_only_when_all_remote_hosts_have_ipv6_addresses() -> None:
    assert tunnel_of(a_network((3, "2001:db8::3"))) == Tunnel(4096, 6)
    mixed = a_network((3, "2001:db8::3"), (4, "192.0.2.4"))
    assert tunnel_of(mixed) == Tunnel(4096, 4)
    assert list(vxlan_entries_of(mixed, 4).hosts.values()) == ["192.0.2.4"]


@pytest.mark.parametrize("network", [a_network((2, "")), a_network((3, "192.0.2.3"), vni=0)])
def test_network_without_remote_tasks_or_a_vni_needs_no_vxlan_device(network: DesiredNetwork) -> None:
    assert tunnel_of(network) is None


@pytest.mark.parametrize(("outer", "version", "inner"), [(1500, 4, 1450), (9000, 6, 8930), (1300, 4, 1250)])
def test_inner_mtu_subtracts_the_vxlan_overhead(outer: int, version: int, inner: int) -> None:
    assert inner_mtu(outer, version) == inner


def test_inner_mtu_stays_at_least_1280_for_tasks_that_use_ipv6() -> None:
    assert inner_mtu(1300, 4, has_ipv6=True) == 1280


@pytest.mark.parametrize(("outer", "payload"), [(9000, 1420), (1500, 1420), (1400, 1312), (1280, 1200)])
def test_wireguard_payload_leaves_room_for_its_padding(outer: int, payload: int) -> None:
    assert payload_mtu(outer) == payload


def test_overlay_plan_adds_a_needed_vxlan_device_and_removes_an_unneeded_one() -> None:
    tunnels = {FRONT: Tunnel(4096), NetworkId("unused"): Tunnel(4097)}
    for ports, wanted, steps in (
        ({}, tunnels, [AddTunnel(FRONT, Tunnel(4096))]),
        ({TUNNEL: False}, tunnels, [AddTunnel(FRONT, Tunnel(4096))]),
        ({TUNNEL: True}, tunnels, []),
        ({TUNNEL: True}, {}, [RemovePort(FRONT, TUNNEL)]),
    ):
        found = ObservedState({FRONT: BridgeState(is_up=True, ports={"sdt1": True, **ports})}, AS_WANTED)
        assert plan([VETH], found, wanted) == steps
