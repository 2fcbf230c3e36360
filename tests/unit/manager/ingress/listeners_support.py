"""Helpers that `test_listeners.py` shares with other tests."""

from __future__ import annotations

from msgspec.structs import replace

from stackd.ingress.haproxy_tables import servers_of
from tests.support.builders.engine import settings
from tests.support.builders.network import FRONT, a_spec_on
from tests.support.builders.routes import RoutedCluster


def release(shop, image, *routes, **fields):
    spec = a_spec_on("shop_front")
    spec = replace(spec, container=replace(spec.container, image=image))
    shop.cluster.deploy(("web", spec, settings(3, routes=routes, **fields)), objects={"networks": (FRONT,)})


def a_shop(*routes):
    shop = RoutedCluster()
    release(shop, "v1", *routes)
    shop.cluster.settle()
    return shop


def reached_during(shop, rounds):
    """Return the pairs of a task's image and its port with protocol that the proxy has had."""
    found = set()
    for _ in range(rounds):
        for task, port in (name.split(".") for site in shop.routes().values() for name in servers_of(site)):
            found.add((shop.view.specs.get(shop.view.tasks.get(task).spec).spec.container.image, port))
        shop.cluster.round()
    return found
