"""The cost of deploying and showing routes, counted in function calls, which don't depend on the machine's load."""

from __future__ import annotations

import cProfile

import pytest

from stackd.manager.views.status import status_view
from stackd.spec.stack import Route
from tests.support.builders.routes import RoutedCluster, labelled
from tests.unit.manager.ingress.labels_support import OFFICE, WEB
from tests.unit.manager.ingress.listeners_support import a_shop, reached_during, release

pytestmark = pytest.mark.slow

SHAPES = {
    "priorities": "~routers.rN.rule=Host(`a.test`) && PathPrefix(`/Nx`)\n~routers.rN.priority=1N",
    "exclusions": "~routers.rN.rule=Host(`a.test`) && PathPrefix(`/Nx`) && !PathPrefix(`/Nx/y`)",
    "unsupported": "~routers.rN.rule=Host(`a.test`) && PathPrefix(`/Nx`) && Method(`GET`)\n~routers.rN.middlewares=office",
    "hostless": "~routers.hN.rule=Host(`hN.test`)\n~routers.rN.rule=PathPrefix(`/Nx`)\n~routers.rN.middlewares=office",
}


def deployed(shape: str, size: int, **others) -> RoutedCluster:
    shop = RoutedCluster()
    shop.deploy(web=labelled(WEB + OFFICE + "\n".join(SHAPES[shape].replace("N", str(n)) for n in range(size))), **others)
    return shop


def status(shop: RoutedCluster):
    return status_view(shop.view, leader="host1", version="1", looks={})


def calls(work, name: str = "") -> int:
    with cProfile.Profile() as profile:
        work()
    return sum(one.callcount for one in profile.getstats() if name in str(one.code))


@pytest.mark.parametrize("shape", SHAPES)
def test_ten_times_the_routers_cost_about_ten_times_as_much(shape: str) -> None:
    assert calls(lambda: status(deployed(shape, 200))) < 13 * calls(lambda: status(deployed(shape, 20)))


@pytest.mark.parametrize("prefix", ["old", "new"])
def test_a_release_with_ten_times_the_routes_costs_about_ten_times_as_much(prefix):
    def roll(size):
        shop = a_shop(*(Route(host=f"old{n}.test", port=80) for n in range(size)))
        release(shop, "v2", *(Route(host=f"{prefix}{n}.test", port=81) for n in range(size)))
        assert reached_during(shop, 6) == {("v1", "80"), ("v2", "81")}

    assert calls(lambda: roll(200)) < 13 * calls(lambda: roll(20))


def test_the_cost_of_a_release_is_also_linear_when_each_route_has_its_own_port():
    def roll(size):
        routes = [Route(host=f"h{n}.test", port=8000 + n) for n in range(size)]
        shop = a_shop(*routes)
        release(shop, "v2", *routes)
        assert len(reached_during(shop, 6)) == 2 * size

    assert calls(lambda: roll(200)) < 13 * calls(lambda: roll(20))


def test_status_resolves_routes_again_only_after_a_change() -> None:
    shop = deployed("priorities", 3)
    assert calls(lambda: status(shop), "_resolve") > 0
    assert calls(lambda: status(shop), "_resolve") == 0
    shop.deploy(web=labelled(WEB))
    assert [one.name for one in status(shop).names] == ["a.test"]


def test_too_many_routers_without_a_host_name_block_the_stack_instead_of_being_ignored() -> None:
    shop = deployed("hostless", 50, api=labelled(WEB.replace("a.test", "b.test")))
    assert {shop.routes()[name].status for name in ("a.test", "h7.test", "b.test")} == {503}
    assert all("too many routers without a host name" in one for one in shop.problems())
