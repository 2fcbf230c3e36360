"""Assignment of host ports to ports that are published without a number."""

from __future__ import annotations

import socket

from stackd.agent.executor.network.dynamic_ports import choose_ports, is_port_free
from stackd.engine.state.networks.properties import DYNAMIC_LAST
from stackd.spec.stack import ContainerSpec, NetworkAttachment, Port, TaskSpec

STABLE = (Port(target=80, published=30_000),)
NOTHING: frozenset[tuple[str, int]] = frozenset()


def numbers(*ports: Port, others: frozenset[tuple[str, int]] = NOTHING) -> list[int]:
    spec, chosen = choose_ports(TaskSpec(container=ContainerSpec(image="a"), ports=ports), STABLE, NOTHING, others, is_free)
    assert set(chosen) <= set(spec.ports)
    return [port.published for port in spec.ports]


def is_free(listener: tuple[str, int]) -> bool:
    """Return True for every port except the last one of the dynamic range."""
    return listener not in {("tcp", DYNAMIC_LAST)}


def test_first_task_on_a_node_gets_the_host_port_that_the_manager_allocated_to_its_service() -> None:
    assert numbers(Port(target=80), Port(target=443, published=8443)) == [30_000, 8443]


def test_replacement_task_inherits_its_predecessors_dynamic_port() -> None:
    spec = TaskSpec(container=ContainerSpec(image="a"), ports=(Port(target=80),))
    after, _ = choose_ports(spec, STABLE, {("tcp", 30_000)}, NOTHING, lambda listener: False)
    assert after.ports[0].published == 30_000


def test_second_task_on_a_node_gets_a_free_dynamic_port() -> None:
    assert numbers(Port(target=80), Port(target=81), others=frozenset({("tcp", 30_000)})) == [
        DYNAMIC_LAST - 1,
        DYNAMIC_LAST - 2,
    ]


def test_task_in_the_host_network_gets_no_dynamic_port() -> None:
    spec = TaskSpec(container=ContainerSpec(image="a"), ports=(Port(target=80),), networks=(NetworkAttachment(network="host"),))
    assert choose_ports(spec, STABLE, NOTHING, NOTHING, is_free) == (spec, ())


def test_host_port_with_a_listener_is_not_free() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        number = server.getsockname()[1]
        assert not is_port_free(("tcp", number))
        assert is_port_free(("udp", number))
