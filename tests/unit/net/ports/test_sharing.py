"""Sharing of host ports between endpoints."""

from __future__ import annotations

from stackd.net.ports.rules import HostPort, PortTarget, PublishedPort
from stackd.net.ports.sharing import PortRegistry

HOST_PORT = HostPort("tcp", 8080)


def a_port(group: str = "shop_web", published: int = 8080) -> PublishedPort:
    return PublishedPort(published, 80, group=group)


def two_endpoints() -> PortRegistry:
    registry = PortRegistry()
    for number in (1, 2):
        registry.register(f"e{number}", f"10.0.0.{number}", [a_port()])
        registry.open(f"e{number}")
    return registry


def test_shared_host_port_forwards_to_all_tasks_that_accept_connections() -> None:
    assert two_endpoints().targets(HOST_PORT) == (PortTarget("10.0.0.1", 80), PortTarget("10.0.0.2", 80))


def test_shared_host_port_skips_tasks_that_are_not_yet_ready_or_already_draining() -> None:
    registry = two_endpoints()
    registry.register("e3", "10.0.0.3", [a_port()])
    assert registry.close("e1") == (HOST_PORT,)
    assert registry.targets(HOST_PORT) == (PortTarget("10.0.0.2", 80),)
    assert registry.open("e3") == (HOST_PORT,)
    assert registry.targets(HOST_PORT) == (PortTarget("10.0.0.2", 80), PortTarget("10.0.0.3", 80))


def test_port_registry_reports_no_changed_ports_for_a_repeated_operation() -> None:
    registry = two_endpoints()
    assert registry.open("e1") == ()
    assert registry.close("e1") == (HOST_PORT,)
    assert registry.close("e1") == ()
    assert registry.drop("e1") == ()
    assert registry.drop("nobody") == ()


def test_task_still_accepts_connections_after_registering_the_same_published_ports_again() -> None:
    registry = two_endpoints()
    registry.register("e1", "10.0.0.1", [a_port()])
    assert len(registry.targets(HOST_PORT)) == 2


def test_only_tasks_in_the_same_port_sharing_group_share_a_host_port() -> None:
    registry = two_endpoints()
    assert registry.register("e3", "10.0.0.3", [a_port(), a_port(published=81)]) == (a_port(published=81),)
    assert registry.register("e4", "10.0.0.4", [a_port("shop_api")]) == (a_port("shop_api"),)
    assert registry.register("e5", "10.0.0.5", [a_port("")]) == (a_port(""),)
    registry.register("e6", "10.0.0.6", [a_port("", published=82)])
    assert registry.register("e7", "10.0.0.7", [a_port("", published=82)]) == (a_port("", published=82),)


def test_host_port_is_free_after_the_last_task_that_publishes_it_is_removed() -> None:
    registry = two_endpoints()
    registry.drop("e1")
    assert list(registry.host_ports()) == [HOST_PORT]
    registry.drop("e2")
    assert list(registry.host_ports()) == []
    assert registry.register("e3", "10.0.0.3", [a_port("shop_api")]) == (a_port("shop_api"),)


def test_host_port_counts_as_shared_while_another_task_holds_it_even_if_draining() -> None:
    registry = two_endpoints()
    registry.close("e2")
    assert registry.shares_port("e1")
    registry.drop("e2")
    assert not registry.shares_port("e1")
    assert not registry.shares_port("nobody")
