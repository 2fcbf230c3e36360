"""A route reaches a service on a bridge. One that can't work fails its deployment, and stops nothing."""

import asyncio

import pytest

from stackd.api.control.service import STATUS
from stackd.api.rpc.method import Empty
from stackd.engine.admit.inputs import UpdateCluster, UpdateNode
from stackd.engine.state.model import ENTRY_LABEL
from stackd.engine.state.releases.history import releases_of
from stackd.engine.state.values import SYSTEM
from stackd.manager.deploy.route_networks import route_network_name
from tests.support.builders.live_manager import ANN, NODE, play
from tests.support.builders.planned_source import PlannedSource

ROUTE = "x-stackd: {route: 'shop.test:80'}"
LABELS = "labels: {traefik.http.routers.a.rule: 'Host(`shop.test`)', traefik.http.services.a.loadbalancer.server.port: '80'}"


class Shop(PlannedSource):
    async def open(self, *, has_entry=True):
        await self.add()
        await self.manager.writer.execute(UpdateCluster(allow=("host",), principal=SYSTEM))
        if has_entry:
            await self.manager.writer.execute(UpdateNode(id=NODE, labels=((ENTRY_LABEL, "on"),), principal=SYSTEM))
        return self

    async def release(self, web=ROUTE, network="driver: bridge", worker="v1"):
        services = f"web: {{image: web, {web}}}, db: {{image: db}}, worker: {{image: {worker}, depends_on: [web]}}"
        text = f"services: {{{services}}}\nnetworks: {{default: {{{network}}}}}"
        await self.push({"shop.yaml": text})
        await asyncio.sleep(900)

    async def status(self):
        return await self.manager.calls.call(STATUS, Empty(), ANN)

    async def is_served(self):
        (name,) = (await self.status()).names
        return name.served

    def results(self):
        return [release.state for release in releases_of(self.manager.view, "shop")]


@pytest.mark.parametrize("web", [ROUTE, LABELS], ids=["route", "labels"])
def test_a_route_on_a_bridge_is_served(web):
    async def story(manager):
        shop = await Shop(manager).open()
        await shop.release(web)
        await shop.push({"blog.yaml": "services: {web: {image: blog}}"})
        assert await shop.is_served()
        assert shop.results() == ["converged"]

    play(story)


def test_a_route_is_served_on_the_bridge_of_another_stack_in_the_same_commit():
    async def story(manager):
        shop = await Shop(manager).open()
        shop.commit({"base.yaml": "services: {cache: {image: cache}}\nnetworks: {default: {name: shared, driver: bridge}}"})
        await shop.release(network="name: shared, external: true")
        assert await shop.is_served()

    play(story)


def test_labels_for_a_users_own_proxy_change_nothing():
    async def story(manager):
        shop = await Shop(manager).open(has_entry=False)
        await shop.release(LABELS)
        assert list(manager.view.networks) == ["shop_default"]
        assert shop.results() == ["converged"]

    play(story)


def test_the_network_for_routes_avoids_the_subnet_of_the_bridge():
    async def story(manager):
        shop = await Shop(manager).open()
        await shop.release(network="driver: bridge, ipam: {config: [{subnet: 10.0.0.0/16}]}")
        (pool,) = (pool for status in manager.view.network_statuses.values() for pool in status.pools)
        assert not pool.subnet.startswith("10.0.")

    play(story)


def test_the_names_of_networks_fit_and_differ():
    names = {route_network_name("a" * 62 + last) for last in "bc"}
    assert list(map(len, names)) == [63, 63]


@pytest.mark.parametrize(
    ("mode", "network"),
    [("network_mode: none", ""), ("network_mode: host", ""), ("", "driver: macvlan")],
)
def test_an_impossible_route_fails_its_release_which_runs_and_stays(mode, network):
    async def story(manager):
        shop = await Shop(manager).open()
        await shop.release("", network)
        await shop.release(f"{ROUTE}, {mode}", network, worker="v2")
        assert shop.results() == ["converged", "failed"]
        assert manager.running_tasks() == manager.running_tasks("shop_worker") == 1
        assert manager.service("shop_worker").next is None
        status = await shop.status()
        assert (status.health, status.converged) == ("degraded", False)
        assert any((mode or network) in problem.why for problem in status.problems if problem.kind == "name")
        await shop.release(mode, network)
        assert shop.results()[-1] == "converged"

    play(story)


@pytest.mark.parametrize("mode", ["network_mode: host", "network_mode: 'service:db'"])
def test_an_impossible_route_from_labels_is_a_warning(mode):
    async def story(manager):
        shop = await Shop(manager).open()
        await shop.release(f"{LABELS}, {mode}", "")
        assert shop.results() == ["converged"]
        status = await shop.status()
        assert (status.stacks[0].health, status.converged) == ("healthy", True)
        (problem,) = (problem for problem in status.problems if problem.stack == "shop")
        assert problem.level == "know"
        assert "shop.test is not served" in problem.what

    play(story)


def test_a_route_that_only_redirects_needs_no_network():
    async def story(manager):
        shop = await Shop(manager).open()
        await shop.release("network_mode: none, x-stackd: {route: {host: shop.test, redirect: 'https://example.org'}}")
        assert shop.results() == ["converged"]

    play(story)
