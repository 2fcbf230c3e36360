"""Warnings about ports that nothing serves, and the URLs of services."""

from __future__ import annotations

import pytest

from stackd.base.records import pairs
from stackd.base.time import SECOND
from stackd.engine.admit.inputs import UpdateNode
from stackd.engine.state.model import ENTRY_LABEL
from stackd.engine.state.status import ListeningSocket
from stackd.engine.state.task_state import TaskState
from stackd.manager import views
from stackd.manager.core.faults import FaultLog
from stackd.manager.notify.topics import topics_of
from stackd.manager.views.services.why import why_view
from stackd.manager.views.urls import url_views
from stackd.spec.stack import Port, Route
from tests.support.builders.engine import TEST_USER, ToyCluster, a_spec
from tests.support.builders.routes import NODE, RoutedCluster, routed


def with_route(**fields):
    scene = RoutedCluster()
    scene.deploy(web=routed(Route(host="shop.test", port=8000, tls="off", **fields)))
    return scene.cluster


def with_ports(*ports, **fields):
    cluster = ToyCluster(**fields)
    cluster.run(a_spec(ports=ports))
    cluster.settle()
    return cluster


def listen(cluster, *sockets):
    listeners = tuple(ListeningSocket(address=address, port=port) for address, port in sockets)
    cluster.report(cluster.running()[0], TaskState.RUNNING, listeners=listeners)


def warnings(cluster, after_seconds):
    now = cluster.now + after_seconds * SECOND
    status = views.status_view(cluster.view, leader="host1", version="1", looks={}, now=now)
    assert (status.health, status.converged) == ("healthy", True)
    assert why_view(cluster.view, cluster.service(), now=now).warnings == status.problems
    return list(status.problems)


def urls(cluster):
    return list(url_views(views.ContainedViews(cluster.view, FaultLog(strict=True)), ["shop"]))


@pytest.mark.parametrize(
    ("sockets", "seconds", "what"),
    [
        ([("127.0.0.1", 8000), ("0.0.0.0", 9000)], 5, "listens on 127.0.0.1:8000, but the route needs 0.0.0.0:8000"),
        ([("::1", 8000)], 5, "listens on [::1]:8000, but the route needs 0.0.0.0:8000"),
        ([("0.0.0.0", 3000)], 5, "listens on 0.0.0.0:3000, but the route needs 0.0.0.0:8000"),
        ([], 30, "does not listen on 0.0.0.0:8000, which the route needs"),
    ],
)
def test_unserved_route_is_a_notified_warning_from_the_end_of_the_grace_until_it_is_served(sockets, seconds, what):
    cluster = with_route()
    listen(cluster, *sockets)
    assert warnings(cluster, seconds - 3) == []
    (problem,) = warnings(cluster, seconds)
    assert problem.what == f"shop_web {what}"
    assert topics_of(cluster.view, [problem])
    assert [(one.served, one.message) for one in urls(cluster)] == [(False, "nothing listens on 0.0.0.0:8000 yet")]
    listen(cluster, *sockets, ("::", 8000))
    assert warnings(cluster, 60) == []


def test_unused_published_ports_are_one_warning_that_is_not_notified():
    cluster = with_ports(*(Port(target=n, published=n) for n in (80, 81, 82)), Port(target=53, published=53, protocol="udp"))
    assert warnings(cluster, 60) == [], "an older node reports no sockets"
    listen(cluster, ("0.0.0.0", 80))
    (problem,) = warnings(cluster, 60)
    assert problem.what.endswith("needs 0.0.0.0:81, 0.0.0.0:82")
    assert topics_of(cluster.view, [problem]) == []


def test_url_of_a_route_has_its_path_and_the_entry_nodes_port():
    cluster = with_route(path="/api")
    assert [one.url for one in urls(cluster)] == ["http://shop.test/api"]
    cluster.submit(UpdateNode(id=NODE, labels=pairs({ENTRY_LABEL: "8080:8443"}), principal=TEST_USER))
    assert [one.url for one in urls(cluster)] == ["http://shop.test:8080/api"]


@pytest.mark.parametrize(
    ("port", "url"),
    [
        (Port(target=80, published=8080), "http://localhost:8080"),
        (Port(target=443, published=4443, host_ip="::1"), "https://[::1]:4443"),
        (Port(target=5432, published=5433), "tcp://localhost:5433"),
        (Port(target=53, published=53, protocol="udp"), "udp://localhost:53"),
    ],
)
def test_url_of_a_published_port(port, url):
    assert [one.url for one in urls(with_ports(port))] == [url]
