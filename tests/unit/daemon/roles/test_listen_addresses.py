"""Tests of a manager's listen and advertise addresses."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Sequence

import pytest

from stackd.api.transport.addresses import ManagerAddress
from stackd.base.errors import Refused, StackdError
from stackd.daemon.roles.listen_addresses import Addresses, check_free, is_local_address, resolve_addresses, update_addresses
from tests.support.hosts.node import free_port


@pytest.mark.parametrize(
    ("listen", "advertise", "listens", "advertised"),
    [
        ("10.0.0.1", "", "10.0.0.1:2377", "10.0.0.1:2377"),
        ("10.0.0.1:5000", "", "10.0.0.1:5000", "10.0.0.1:5000"),
        ("", "10.0.0.7", "0.0.0.0:2377", "10.0.0.7:2377"),
        ("0.0.0.0:5000", "example.org:6000", "0.0.0.0:5000", "example.org:6000"),
        ("0.0.0.0:5000", "10.0.0.7", "0.0.0.0:5000", "10.0.0.7:5000"),
        ("[fd00::1]:5000", "", "[fd00::1]:5000", "[fd00::1]:5000"),
        ("", "fd00::1", "[::]:2377", "[fd00::1]:2377"),
        ("0.0.0.0", "fd00::1", "0.0.0.0:2377", "[fd00::1]:2377"),
        ("lo:5000", "lo", "127.0.0.1:5000", "127.0.0.1:5000"),
    ],
)
def test_missing_parts_of_listen_and_advertise_addresses_get_defaults(
    listen: str, advertise: str, listens: str, advertised: str
) -> None:
    found = resolve_addresses(listen, advertise)
    assert (str(found.listen), str(found.advertise)) == (listens, advertised)


def test_joining_node_advertises_the_address_that_the_manager_saw() -> None:
    assert str(resolve_addresses("0.0.0.0:5000", "", seen_as="10.0.0.9").advertise) == "10.0.0.9:5000"


@pytest.mark.parametrize(
    ("former", "listen", "advertise", "now"),
    [
        (("0.0.0.0:2377", "10.0.0.1:2377"), "", "", ("0.0.0.0:2377", "10.0.0.1:2377")),
        (("0.0.0.0:2377", "10.0.0.1:2377"), "", "10.0.0.7", ("0.0.0.0:2377", "10.0.0.7:2377")),
        (("10.0.0.1:5000", "10.0.0.1:5000"), "", "10.0.0.7", ("10.0.0.7:5000", "10.0.0.7:5000")),
        (("10.0.0.1:5000", "203.0.113.7:6000"), "", "203.0.113.8:6000", ("10.0.0.1:5000", "203.0.113.8:6000")),
        (("0.0.0.0:2377", "10.0.0.1:2377"), "0.0.0.0:5000", "", ("0.0.0.0:5000", "10.0.0.1:5000")),
        (("0.0.0.0:2377", "10.0.0.1:2377"), "", "fd00::1", ("[::]:2377", "[fd00::1]:2377")),
        (("0.0.0.0:2377", "[fd00::1]:2377"), "", "fd00::1", ("0.0.0.0:2377", "[fd00::1]:2377")),
        (("0.0.0.0:2377", "[fd00::1]:2377"), "", "", ("0.0.0.0:2377", "[fd00::1]:2377")),
        (("10.0.0.1:2377", "10.0.0.1:2377"), "10.0.0.7", "example.org", ("10.0.0.7:2377", "example.org:2377")),
    ],
)
def test_address_update_keeps_the_parts_that_are_not_given(
    former: Sequence[str], listen: str, advertise: str, now: Sequence[str]
) -> None:
    before = Addresses(ManagerAddress.parse(former[0]), ManagerAddress.parse(former[1]))
    found = update_addresses(before, listen, advertise)
    assert (str(found.listen), str(found.advertise)) == now


def test_local_address_check_accepts_only_this_hosts_addresses() -> None:
    assert is_local_address("127.0.0.1")
    assert is_local_address("0.0.0.0")
    assert is_local_address("example.org")  # host names aren't resolved
    assert not is_local_address("192.0.2.1")


def test_default_advertise_address_is_neither_loopback_nor_wildcard() -> None:
    with contextlib.suppress(Refused):  # a host with no address, or with several and no route
        assert resolve_addresses("", "").advertise.host not in ("", "0.0.0.0", "127.0.0.1")


@pytest.mark.parametrize(
    ("listen", "advertise", "code"),
    [
        ("nowhere:0", "", "api.address.bad"),
        ("", "host:port", "api.address.bad"),
        ("10.0.0.1", "0.0.0.0", "daemon.advertise.unclear"),
        ("10.0.0.1", "[::]:2377", "daemon.advertise.unclear"),
    ],
)
def test_invalid_listen_or_advertise_address_is_rejected(listen: str, advertise: str, code: str) -> None:
    with pytest.raises(StackdError) as caught:
        resolve_addresses(listen, advertise)
    assert caught.value.code == code


def test_port_check_reports_a_manager_port_that_is_already_in_use() -> None:
    base = free_port()
    place = ManagerAddress("127.0.0.1", min(base, 65000))
    with socket.socket() as other:
        other.bind((place.host, place.port + 1))
        other.listen(1)
        with pytest.raises(Refused) as caught:
            check_free(place)
    assert caught.value.code == "api.listen.failed"
    assert str(place.port + 1) in caught.value.message
