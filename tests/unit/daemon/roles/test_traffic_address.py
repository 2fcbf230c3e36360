"""Which address a node reports for its tasks' traffic."""

from __future__ import annotations

import pytest

from stackd.api.transport.join_protocol import JoinResponse
from stackd.base.ids import NodeId
from stackd.daemon.local_api.typed_addresses import is_out_of_reach
from stackd.daemon.roles import traffic_address
from stackd.daemon.roles.traffic_address import TrafficAddress, choose_resolved, choose_traffic_address, observe_host
from stackd.daemon.state.identity import AdvertisedHost, Identity

PRIVATE = "192.168.7.2"
PUBLIC = "203.0.113.2"
NAME = "node.test"


def an_identity(host: str, *, is_typed: bool = True, data_path_address: str = "", **known) -> Identity:
    return Identity(
        node_id=NodeId("n1"),
        cluster_id="c1",
        executor="process",
        advertise=f"{host}:2377",
        advertise_carries_traffic=is_typed,
        advertised_host=AdvertisedHost(host=host, **known) if known else AdvertisedHost(host="earlier.test", is_lost=True),
        data_path_address=data_path_address,
    )


@pytest.mark.parametrize("is_leader", [False, True])
def test_a_typed_address_or_name_carries_the_traffic(is_leader: bool) -> None:
    for identity in (an_identity(PRIVATE), an_identity(NAME, ip=PRIVATE)):
        assert choose_traffic_address(identity, is_leader=is_leader) == TrafficAddress(PRIVATE)


def test_a_node_that_joined_with_an_earlier_version_keeps_the_source_of_its_connection() -> None:
    for identity in (an_identity(PRIVATE, is_typed=False), an_identity(NAME, is_typed=False, ip=PRIVATE)):
        assert choose_traffic_address(identity, is_leader=False) == TrafficAddress()


def test_a_leader_of_an_earlier_version_resolves_its_name() -> None:
    assert choose_traffic_address(an_identity(NAME, is_typed=False, ip=PRIVATE), is_leader=True) == TrafficAddress(PRIVATE)


def test_an_upgrade_moves_no_traffic_to_ipv6() -> None:
    assert choose_traffic_address(an_identity(NAME, is_typed=False, ip="2001:db8::2"), is_leader=True) == TrafficAddress()


def test_the_data_path_address_of_the_docker_api_wins() -> None:
    assert choose_traffic_address(an_identity(PUBLIC, data_path_address=PRIVATE), is_leader=False) == TrafficAddress(PRIVATE)


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
def test_a_loopback_address_carries_nothing_and_is_no_warning(host: str) -> None:
    assert choose_traffic_address(an_identity(host), is_leader=True) == TrafficAddress()


@pytest.mark.parametrize(
    ("identity", "cause"),
    [
        (an_identity(PRIVATE, ip=PRIVATE, is_unreachable=True), "could not reach 192.168.7.2"),
        (an_identity(PRIVATE, ip=PRIVATE, is_lost=True), "no longer an address"),
        (an_identity(NAME, ip=""), "that name has no address"),
    ],
)
def test_an_unusable_address_falls_back_with_a_warning(identity: Identity, cause: str) -> None:
    chosen = choose_traffic_address(identity, is_leader=False)
    assert chosen.address == ""
    assert cause in chosen.warning.cause


def test_a_leader_whose_name_has_no_address_uses_its_default_route(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(traffic_address, "own_address", lambda: PUBLIC)
    chosen = choose_traffic_address(an_identity(NAME, ip=""), is_leader=True)
    assert chosen.address == PUBLIC
    assert chosen.warning is not None


@pytest.mark.parametrize(
    ("found", "current", "expected"),
    [
        (["127.0.1.1"], "", ""),
        ([], PUBLIC, PUBLIC),
        (["2001:db8::2", PUBLIC], "", PUBLIC),
        (["2001:db8::2"], "", "2001:db8::2"),
        (["10.0.0.1", PRIVATE], "", PRIVATE),
        ([PRIVATE, PUBLIC], PUBLIC, PUBLIC),
        ([PRIVATE], PUBLIC, PRIVATE),
    ],
)
def test_a_name_gets_a_stable_address_that_others_can_reach(found: list[str], current: str, expected: str) -> None:
    assert choose_resolved(found, current, {PRIVATE}, 4) == expected


def test_an_address_is_lost_only_if_the_host_once_had_it(monkeypatch: pytest.MonkeyPatch) -> None:
    own = {PRIVATE}
    monkeypatch.setattr(traffic_address, "interface_addresses", lambda: own)
    local = observe_host(AdvertisedHost(host=PRIVATE), 4)
    behind_nat = observe_host(AdvertisedHost(host=PUBLIC), 4)
    own.clear()
    assert not observe_host(behind_nat, 4).is_lost
    lost = observe_host(local, 4)
    assert lost.is_lost
    own.add(PRIVATE)
    assert observe_host(lost, 4) == local


@pytest.mark.parametrize(
    ("typed", "heard", "own", "expected"),
    [
        pytest.param(PRIVATE, {PRIVATE}, {PRIVATE}, False, id="reached"),
        pytest.param(PRIVATE, {PUBLIC}, {PRIVATE, PUBLIC}, True, id="only the source is reached"),
        pytest.param(PRIVATE, set(), {PRIVATE, PUBLIC}, False, id="closed firewall"),
        pytest.param(PRIVATE, set(), {PUBLIC}, True, id="closed firewall and a foreign address"),
        pytest.param(PRIVATE, set(), {PRIVATE}, True, id="home router"),
        pytest.param("2001:db8::2", {"2001:db8::2"}, {"2001:db8::2"}, True, id="other IP version"),
    ],
)
def test_the_leaders_probes_decide_about_a_joining_nodes_address(typed: str, heard: set, own: set, expected: bool) -> None:
    response = JoinResponse(node_id="n2", cluster="c1", certificate=b"", roots=b"", managers=("203.0.113.1:2377",), peer=PUBLIC)
    assert is_out_of_reach(typed, response, heard, own) is expected
