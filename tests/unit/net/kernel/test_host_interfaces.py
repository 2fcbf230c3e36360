"""Tests of the host's MTU and routes, as tasks and subnets must follow them."""

from __future__ import annotations

from ipaddress import IPv4Network

import pytest

from stackd.net.kernel.host_interfaces import HostInterfaces
from stackd.net.kernel.netlink import Link, Route

LINKS = (Link(2, "eth0", mtu=1450), Link(3, "tun0", mtu=1380), Link(4, "stackd0", alias="stackd /data", mtu=1300))
ANY, LAN, VPN, OWN = map(IPv4Network, ("0.0.0.0/0", "10.0.0.0/24", "10.8.0.0/16", "10.213.0.0/20"))
DIRECT = (Route(LAN, 2), Route(VPN, 3), Route(OWN, 4))


@pytest.mark.parametrize(
    ("routes", "mtu"),
    [
        ((), 1500),
        (DIRECT, 1380),
        ((*DIRECT, Route(ANY, 2, metric=100), Route(ANY, 3, metric=200)), 1450),
        ((*DIRECT, Route(ANY, 2, mtu=1400)), 1400),
    ],
)
def test_mtu_is_that_of_the_preferred_default_route_or_the_smallest_uplink(routes: tuple[Route, ...], mtu: int) -> None:
    assert HostInterfaces(LINKS, routes).mtu == mtu


def test_list_of_host_routes_omits_the_route_of_stackds_own_bridge() -> None:
    assert HostInterfaces(LINKS, DIRECT).site_routes == (LAN, VPN)
