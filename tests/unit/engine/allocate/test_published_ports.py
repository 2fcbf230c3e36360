"""Tests of explicit and dynamically allocated published ports (semantics 15.3)."""

from __future__ import annotations

from stackd.engine.admit.inputs import Applied, Rejected, RemoveService, Reply
from stackd.spec.stack import EndpointMode, Port, PublishMode, TaskSpec
from tests.support.builders.engine import TEST_USER, ToyCluster, a_spec, settings
from tests.support.builders.network import endpoint_of

DYNAMIC_FIRST, DYNAMIC_LAST = 30_000, 32_767
"""Swarm's dynamic port range, which existing firewall rules expect."""


def publishing(*ports: Port, image: str = "v1") -> TaskSpec:
    return a_spec(image, ports=ports)


def ingress(published: int = 0, target: int = 80) -> Port:
    return Port(target=target, published=published)


def host(published: int = 0, target: int = 80) -> Port:
    return Port(target=target, published=published, mode=PublishMode.HOST)


def numbers(cluster: ToyCluster, service: str = "shop_web") -> list[int]:
    return [port.published for port in endpoint_of(cluster, service).ports]


def refused(reply: Reply, code: str) -> None:
    assert isinstance(reply, Rejected), reply
    assert reply.code == code


def deploy(cluster: ToyCluster, stack: str, *ports: Port, **fields: object) -> Reply:
    return cluster.deploy(("web", publishing(*ports), settings(**fields)), stack=stack)


def test_two_services_cannot_publish_the_same_ingress_port() -> None:
    cluster = ToyCluster(nodes=2)
    assert isinstance(deploy(cluster, "shop", ingress(8080)), Applied)
    refused(deploy(cluster, "late", ingress(8080)), "deploy.port.conflict")


def test_two_services_can_publish_the_same_host_mode_port() -> None:
    cluster = ToyCluster(nodes=2)
    deploy(cluster, "shop", host(8080))
    assert isinstance(deploy(cluster, "late", host(8080)), Applied)


def test_ingress_and_host_mode_ports_with_the_same_number_conflict() -> None:
    cluster = ToyCluster(nodes=2)
    deploy(cluster, "shop", host(8080))
    refused(deploy(cluster, "late", ingress(8080)), "deploy.port.conflict")
    deploy(cluster, "other", ingress(9090))
    refused(deploy(cluster, "late", host(9090)), "deploy.port.conflict")


def test_tcp_and_udp_ports_with_the_same_number_do_not_conflict() -> None:
    cluster = ToyCluster(nodes=2)
    deploy(cluster, "shop", ingress(53))
    assert isinstance(deploy(cluster, "late", Port(target=53, published=53, protocol="udp")), Applied)


def test_dynamic_ports_are_allocated_from_30000_upward() -> None:
    cluster = ToyCluster()
    deploy(cluster, "shop", ingress(), ingress(target=81))
    assert numbers(cluster) == [DYNAMIC_FIRST, DYNAMIC_FIRST + 1]


def test_dynamic_port_is_stable_across_updates_and_leader_changes() -> None:
    cluster = ToyCluster()
    deploy(cluster, "early", ingress())
    deploy(cluster, "shop", ingress())
    before = numbers(cluster)
    cluster.submit(RemoveService(name="early_web", principal=TEST_USER))
    cluster.restore()
    cluster.deploy(("web", publishing(ingress(target=81), ingress(), image="v2"), settings(3)))
    assert numbers(cluster)[1:] == before


def test_explicit_port_displaces_a_dynamic_port_of_the_same_service() -> None:
    cluster = ToyCluster()
    deploy(cluster, "shop", ingress())
    (chosen,) = numbers(cluster)
    cluster.deploy(("web", publishing(ingress(target=80), ingress(chosen, target=90)), settings()))
    first, second = numbers(cluster)
    assert second == chosen
    assert first not in (0, chosen)


def test_dynamic_port_cannot_be_published_by_another_service() -> None:
    cluster = ToyCluster(nodes=2)
    deploy(cluster, "shop", ingress())
    (chosen,) = numbers(cluster)
    refused(deploy(cluster, "late", ingress(chosen)), "deploy.port.conflict")


def test_dynamic_port_allocation_skips_ports_requested_in_the_same_deployment() -> None:
    cluster = ToyCluster(nodes=2)
    cluster.deploy(
        ("any", publishing(ingress()), settings()),
        ("named", publishing(ingress(DYNAMIC_FIRST)), settings()),
    )
    assert numbers(cluster, "shop_any") == [DYNAMIC_FIRST + 1]


def test_host_mode_port_without_a_number_is_not_allocated_by_the_manager() -> None:
    cluster = ToyCluster()
    deploy(cluster, "shop", host())
    assert numbers(cluster) == [0]


def test_removing_a_service_frees_its_published_ports() -> None:
    """Both explicit and dynamic ports are freed immediately, even while the service's tasks are stopping."""
    cluster = ToyCluster()
    deploy(cluster, "shop", ingress(), ingress(8080, target=81))
    cluster.settle()
    ports = numbers(cluster)
    cluster.submit(RemoveService(name="shop_web", principal=TEST_USER))
    assert isinstance(deploy(cluster, "late", *(ingress(port, target=port) for port in ports)), Applied)


def test_ingress_port_in_dnsrr_mode_is_rejected() -> None:
    cluster = ToyCluster()
    refused(deploy(cluster, "shop", ingress(8080), endpoint_mode=EndpointMode.DNSRR), "deploy.port.dnsrr")
    assert isinstance(deploy(cluster, "shop", host(8080), endpoint_mode=EndpointMode.DNSRR), Applied)


def test_exhausted_dynamic_port_range_is_reported_in_task_status() -> None:
    cluster = ToyCluster(nodes=2)
    cluster.checked = False
    crowd = tuple(ingress(number, target=number) for number in range(DYNAMIC_FIRST, DYNAMIC_LAST + 1))
    deploy(cluster, "crowd", *crowd)
    deploy(cluster, "shop", ingress())
    status = cluster.view.status_of(cluster.tasks()[0].id)
    assert status.reason == "allocate.port.exhausted"
    cluster.submit(RemoveService(name="crowd_web", principal=TEST_USER))
    assert cluster.tasks()[0].node_id
