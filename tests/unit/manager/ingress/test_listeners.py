"""Tests that a route reaches each task on the port and with the protocol of the task's own version."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from stackd.engine.admit.inputs import RollbackService
from stackd.ingress.desired_state import NodeIngress
from stackd.ingress.haproxy_config import WAITING
from stackd.ingress.haproxy_tables import plan_tables, servers_of
from stackd.spec.stack import Route
from tests.support.builders.engine import TEST_USER
from tests.support.builders.routes import RoutedCluster, labelled
from tests.unit.manager.ingress.listeners_support import a_shop, reached_during, release

OLD = Route(host="shop.test", port=8000)


@pytest.mark.parametrize(
    ("change", "new"), [({"port": 8080}, "8080"), ({"http2": True}, "8000h"), ({"host": "new.test", "port": 8080}, "8080")]
)
def test_each_task_keeps_its_listener_through_an_update_and_a_rollback(change, new):
    shop = a_shop(OLD)
    release(shop, "v2", replace(OLD, **change))
    assert reached_during(shop, 20) == {("v1", "8000"), ("v2", new)}
    shop.cluster.submit(RollbackService(name="shop_web", principal=TEST_USER))
    assert reached_during(shop, 20) == {("v1", "8000"), ("v2", new)}


def test_three_versions_are_each_reached_on_their_own_port():
    shop = a_shop(OLD)
    release(shop, "v2", replace(OLD, port=8002))
    shop.cluster.until(lambda: "v2" in shop.cluster.images())
    release(shop, "v3", replace(OLD, port=8003))
    assert reached_during(shop, 30) == {("v1", "8000"), ("v2", "8002"), ("v3", "8003")}


def test_correcting_only_the_port_applies_to_the_running_tasks():
    shop = a_shop(OLD)
    release(shop, "v1", replace(OLD, port=8080))
    assert reached_during(shop, 3) == {("v1", "8080")}


def test_routes_that_move_to_one_port_do_not_share_the_old_tasks_ports():
    admin = Route(host="admin.test", port=9000)
    shop = a_shop(OLD, admin)
    release(shop, "v2", replace(OLD, port=80), replace(admin, port=80))
    tables = plan_tables(NodeIngress(ports=(80, 443), sites=tuple(shop.routes().values())), {}, {}, (), has_lua=True)
    ports = [
        {address.rpartition(":")[2] for name, address in servers.items() if name != WAITING}
        for servers in tables.servers.values()
    ]
    assert sorted(map(sorted, ports)) == [["8000"], ["9000"]]


@pytest.mark.parametrize(("image_port", "added", "on_old_task"), [(80, 9000, "9000"), (8080, 8080, "80")])
def test_an_added_route_follows_the_port_of_the_image_only_if_it_names_that_port(image_port, added, on_old_task):
    shop = RoutedCluster()

    def start(image, port, labels):
        release(shop, image, labels=labelled(labels).labels)
        shop.cluster.until(lambda: image in shop.cluster.images())
        statuses = [shop.view.status_of(task.id) for task in shop.cluster.running()]
        shop.put(*(replace(one, image_port=port) for one in statuses if not one.image_port))

    web = "~routers.web.rule=Host(`shop.test`)\n~routers.web.service=web\n~services.web.loadbalancer.server.scheme=http\n"
    new = f"~routers.new.rule=Host(`added.test`)\n~routers.new.service=new\n~services.new.loadbalancer.server.port={added}"
    start("v1", 80, web)
    shop.cluster.settle()
    old = {task.id for task in shop.cluster.running()}
    start("v2", image_port, web + new)
    servers = [name.split(".") for name in servers_of(shop.routes()["added.test"])]
    assert {port for task, port in servers if task in old} == {on_old_task}
