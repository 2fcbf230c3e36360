"""Merging of ingress updates, and the HAProxy configuration."""

from __future__ import annotations

from stackd.base.ids import TaskId
from stackd.ingress.desired_state import NOTHING, Chain, NodeEntry, Server, Site, known_after
from stackd.ingress.haproxy_config import BACKENDS, configuration, mark_of

PORTS = (80, 443)


def a_site(host: str, *tasks: str, path: str = "/") -> Site:
    servers = tuple(Server(task=TaskId(task), address="10.0.0.5") for task in tasks)
    return Site(host=host, path=path, service="shop_web", port=80, servers=servers)


def test_partial_ingress_update_is_merged_into_the_known_state() -> None:
    first = NodeEntry(ports=PORTS, sites=(a_site("b.test", "1"), a_site("a.test")), chains=(Chain(host="a.test", pem=b"x"),))
    known = known_after(NOTHING, first)
    assert [site.host for site in known.sites] == ["a.test", "b.test"]
    gone = Site(host="a.test", path="/")
    news = NodeEntry(ports=PORTS, complete=False, sites=(gone, a_site("b.test", "2")), chains=(Chain(host="a.test", pem=b""),))
    known = known_after(known, news)
    assert (known.sites, known.chains) == ((a_site("b.test", "2"),), ())
    assert known_after(known, NodeEntry(ports=None)).sites == ()


def test_ingress_state_repr_hides_private_keys() -> None:
    assert "secret" not in repr(NodeEntry(ports=PORTS, chains=(Chain(host="a.test", pem=b"secret"),)))


def test_haproxy_config_has_the_given_sockets_and_a_description_that_depends_on_the_ports() -> None:
    text = configuration("/run/p", (3, 4), (5,), (8080, 8443))
    assert f"description {mark_of((8080, 8443))}\n" in text
    assert mark_of((8080, 8443)) != mark_of(PORTS)
    assert "location https://%[var(txn.host)]:8443%[pathq]" in text
    assert text.count("\nbackend ") == BACKENDS
    assert [line.split()[1] for line in text.splitlines() if line.startswith("  bind")] == ["fd@3", "fd@4", "fd@5"]
