"""Which endpoints a port leads to."""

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


def test_a_port_leads_to_every_open_endpoint_that_has_it() -> None:
    assert two().targets(PLACE) == (Target("10.0.0.1", 80), Target("10.0.0.2", 80))


def test_an_endpoint_gets_no_connections_before_it_is_open_nor_after_it_was_closed() -> None:
    sharing = two()
    sharing.hold("e3", "10.0.0.3", [a_port()])
    assert sharing.close("e1") == (PLACE,)
    assert sharing.targets(PLACE) == (Target("10.0.0.2", 80),)
    assert sharing.open("e3") == (PLACE,)
    assert sharing.targets(PLACE) == (Target("10.0.0.2", 80), Target("10.0.0.3", 80))


def test_what_changes_nothing_names_no_port() -> None:
    sharing = two()
    assert sharing.open("e1") == ()
    assert sharing.close("e1") == (PLACE,)
    assert sharing.close("e1") == ()
    assert sharing.drop("e1") == ()
    assert sharing.drop("nobody") == ()


def test_holding_the_same_ports_again_leaves_an_endpoint_open() -> None:
    sharing = two()
    sharing.hold("e1", "10.0.0.1", [a_port()])
    assert len(sharing.targets(PLACE)) == 2


def test_only_endpoints_with_the_same_sharers_have_a_port_together() -> None:
    sharing = two()
    assert sharing.hold("e3", "10.0.0.3", [a_port(), a_port(published=81)]) == (a_port(published=81),)
    assert sharing.hold("e4", "10.0.0.4", [a_port("shop_api")]) == (a_port("shop_api"),)
    assert sharing.hold("e5", "10.0.0.5", [a_port("")]) == (a_port(""),)
    sharing.hold("e6", "10.0.0.6", [a_port("", published=82)])
    assert sharing.hold("e7", "10.0.0.7", [a_port("", published=82)]) == (a_port("", published=82),)


def test_a_port_is_free_when_the_last_that_had_it_is_gone() -> None:
    sharing = two()
    sharing.drop("e1")
    assert list(sharing.places()) == [PLACE]
    sharing.drop("e2")
    assert list(sharing.places()) == []
    assert sharing.hold("e3", "10.0.0.3", [a_port("shop_api")]) == (a_port("shop_api"),)


def test_company_is_another_endpoint_that_has_the_same_port() -> None:
    sharing = two()
    sharing.close("e2")
    assert sharing.has_company("e1")
    sharing.drop("e2")
    assert not sharing.has_company("e1")
    assert not sharing.has_company("nobody")
