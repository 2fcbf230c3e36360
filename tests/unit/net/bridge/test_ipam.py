"""Subnet and address allocation for the node-local bridge."""

from __future__ import annotations

from ipaddress import IPv4Address, IPv4Network

import pytest

from stackd.base.errors import Retry, TaskFault
from stackd.net.bridge.ipam import choose_address, choose_subnet, gateway, hardware_address

POOL = (IPv4Network("10.213.0.0/16"), IPv4Network("10.214.0.0/16"))


def test_choose_subnet_returns_the_first_one_that_overlaps_no_host_route() -> None:
    assert choose_subnet([], POOL) == IPv4Network("10.213.0.0/20")
    assert choose_subnet([IPv4Network("10.213.5.0/24")], POOL) == IPv4Network("10.213.16.0/20")
    assert choose_subnet([IPv4Network("10.213.0.0/16")], POOL) == IPv4Network("10.214.0.0/20")


def test_choose_subnet_fails_when_host_routes_cover_all_pools() -> None:
    with pytest.raises(TaskFault) as fault:
        choose_subnet([IPv4Network("10.0.0.0/8")], POOL)
    assert fault.value.code == "net.pool.conflict"


def test_choose_subnet_uses_the_whole_pool_when_it_is_small() -> None:
    assert choose_subnet([], [IPv4Network("192.168.7.0/24")]) == IPv4Network("192.168.7.0/24")


def test_choose_address_skips_the_gateway_and_fills_gaps() -> None:
    subnet = IPv4Network("10.213.0.0/20")
    assert gateway(subnet) == IPv4Address("10.213.0.1")
    assert choose_address(subnet, []) == IPv4Address("10.213.0.2")
    assert choose_address(subnet, [IPv4Address("10.213.0.2"), IPv4Address("10.213.0.4")]) == IPv4Address("10.213.0.3")


def test_choose_address_raises_a_retryable_error_when_the_subnet_is_full() -> None:
    subnet = IPv4Network("192.168.7.0/29")
    with pytest.raises(TaskFault) as fault:
        choose_address(subnet, list(subnet.hosts()))
    assert (fault.value.code, fault.value.retry) == ("net.pool.exhausted", Retry.LATER)


def test_mac_address_is_locally_administered_and_embeds_the_ipv4_address() -> None:
    assert hardware_address(IPv4Address("10.213.0.2")).hex(":") == "02:42:0a:d5:00:02"
