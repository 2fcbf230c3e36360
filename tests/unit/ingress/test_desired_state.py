"""Merging of ingress updates, and the HAProxy configuration."""

from __future__ import annotations

from stackd.base.ids import TaskId
from stackd.ingress.desired_state import (
    NO_INGRESS,
    HostCertificate,
    IngressRoute,
    NodeIngress,
    RouteBackend,
    merge_ingress_update,
)
from stackd.ingress.haproxy_config import BACKENDS, Descriptors, ProxyOptions, config_description, render_config

PORTS = (80, 443)


def a_route(host: str, *tasks: str, path: str = "/") -> IngressRoute:
    servers = tuple(RouteBackend(task=TaskId(task), address="10.0.0.5") for task in tasks)
    return IngressRoute(host=host, path=path, service="shop_web", port=80, servers=servers)


def test_partial_ingress_update_is_merged_into_the_known_state() -> None:
    first = NodeIngress(
        ports=PORTS, sites=(a_route("b.test", "1"), a_route("a.test")), chains=(HostCertificate(host="a.test", pem=b"x"),)
    )
    known = merge_ingress_update(NO_INGRESS, first)
    assert [site.host for site in known.sites] == ["a.test", "b.test"]
    gone = IngressRoute(host="a.test", path="/")
    update = NodeIngress(
        ports=PORTS, complete=False, sites=(gone, a_route("b.test", "2")), chains=(HostCertificate(host="a.test", pem=b""),)
    )
    known = merge_ingress_update(known, update)
    assert (known.sites, known.chains) == ((a_route("b.test", "2"),), ())
    assert merge_ingress_update(known, NodeIngress(ports=None)).sites == ()


def test_ingress_state_repr_hides_private_keys() -> None:
    assert "secret" not in repr(NodeIngress(ports=PORTS, chains=(HostCertificate(host="a.test", pem=b"secret"),)))


def test_haproxy_config_has_the_given_sockets_and_a_description_that_depends_on_the_ports() -> None:
    text = render_config("/run/p", ProxyOptions((8080, 8443)), Descriptors((3, 4), (5,), 6, 7), {})
    assert f"description {config_description(ProxyOptions((8080, 8443)))}\n" in text
    assert config_description(ProxyOptions((8080, 8443))) != config_description(ProxyOptions(PORTS))
    assert "location https://%[var(txn.host)]:8443%[pathq]" in text
    assert text.count("\nbackend b") == BACKENDS
    assert [line.split()[1] for line in text.splitlines() if line.startswith("  bind fd")] == ["fd@3", "fd@4", "fd@5"]
