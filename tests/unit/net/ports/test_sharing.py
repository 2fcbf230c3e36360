"""Sharing of host ports between endpoints."""

from __future__ import annotations

from stackd.net.ports.rules import Place, PublishedPort, Target
from stackd.net.ports.sharing import Sharing

PLACE = Place("tcp", 8080)


def a_port(sharers: str = "shop_web", published: int = 8080) -> PublishedPort:
    return PublishedPort(published, 80, sharers=sharers)


def two() -> Sharing:
    sharing = Sharing()
    for number in (1, 2):
        sharing.hold(f"e{number}", f"10.0.0.{number}", [a_port()])
        sharing.open(f"e{number}")
    return sharing


def test_shared_port_targets_all_open_endpoints_that_hold_it() -> None:
    assert two().targets(PLACE) == (Target("10.0.0.1", 80), Target("10.0.0.2", 80))


def test_shared_port_skips_endpoints_that_are_not_yet_open_or_already_closed() -> None:
    sharing = two()
    sharing.hold("e3", "10.0.0.3", [a_port()])
    assert sharing.close("e1") == (PLACE,)
    assert sharing.targets(PLACE) == (Target("10.0.0.2", 80),)
    assert sharing.open("e3") == (PLACE,)
    assert sharing.targets(PLACE) == (Target("10.0.0.2", 80), Target("10.0.0.3", 80))


def test_port_registry_reports_no_changed_ports_for_a_repeated_operation() -> None:
    sharing = two()
    assert sharing.open("e1") == ()
    assert sharing.close("e1") == (PLACE,)
    assert sharing.close("e1") == ()
    assert sharing.drop("e1") == ()
    assert sharing.drop("nobody") == ()


def test_registering_the_same_ports_again_keeps_an_endpoint_open() -> None:
    sharing = two()
    sharing.hold("e1", "10.0.0.1", [a_port()])
    assert len(sharing.targets(PLACE)) == 2


def test_only_endpoints_in_the_same_group_share_a_host_port() -> None:
    sharing = two()
    assert sharing.hold("e3", "10.0.0.3", [a_port(), a_port(published=81)]) == (a_port(published=81),)
    assert sharing.hold("e4", "10.0.0.4", [a_port("shop_api")]) == (a_port("shop_api"),)
    assert sharing.hold("e5", "10.0.0.5", [a_port("")]) == (a_port(""),)
    sharing.hold("e6", "10.0.0.6", [a_port("", published=82)])
    assert sharing.hold("e7", "10.0.0.7", [a_port("", published=82)]) == (a_port("", published=82),)


def test_host_port_is_free_after_its_last_endpoint_is_removed() -> None:
    sharing = two()
    sharing.drop("e1")
    assert list(sharing.places()) == [PLACE]
    sharing.drop("e2")
    assert list(sharing.places()) == []
    assert sharing.hold("e3", "10.0.0.3", [a_port("shop_api")]) == (a_port("shop_api"),)


def test_port_counts_as_shared_while_another_endpoint_holds_it_even_if_closed() -> None:
    sharing = two()
    sharing.close("e2")
    assert sharing.has_company("e1")
    sharing.drop("e2")
    assert not sharing.has_company("e1")
    assert not sharing.has_company("nobody")
