"""Which secret a route's `tls` names."""

from __future__ import annotations

import pytest

from stackd.api.control.objects import CREATE_SECRET, FileRequest
from tests.support.builders.live_manager import ANN, play
from tests.support.builders.planned_source import PlannedSource, app

OWN = "secrets: {cert: {content: own}}\n"


def shop(tls, secrets="", image="shop:1"):
    return {"shop.yaml": app(image, f"x-stackd: {{route: {{host: shop.example.com, port: 80, tls: {tls}}}}}") + secrets}


def certificate(manager):
    (route,) = manager.service("shop_web").submitted.settings.routes
    return route.tls


async def create_cluster_secret(manager):
    await manager.calls.call(CREATE_SECRET, FileRequest(name="cert", data=b"of the cluster"), ANN)


@pytest.mark.parametrize(
    ("tls", "secrets", "name"),
    [
        ("cert", "", "cert"),
        ("cert", "secrets: {cert: {external: true}}", "cert"),
        ("shop_cert", OWN, "shop_cert"),
        ("auto", "secrets: {auto: {content: own}}", "auto"),
        ("cert", OWN, "shop_cert"),
        ("cert", "secrets: {cert: {content: own, name: bought}}", "bought"),
    ],
)
def test_route_gets_the_stacks_own_secret_or_else_the_clusters(tls, secrets, name):
    async def story(manager):
        await create_cluster_secret(manager)
        source = await PlannedSource(manager).add()
        await source.push(shop(tls, secrets))
        assert certificate(manager) == name
        assert name == "auto" or name in manager.view.secrets

    play(story)


def test_route_keeps_the_clusters_secret_that_it_uses_until_the_file_names_the_other():
    async def story(manager):
        await create_cluster_secret(manager)
        source = await PlannedSource(manager).add()
        await source.push(shop("cert"))
        await source.push(shop("cert", OWN, "shop:2"))
        assert certificate(manager) == "cert"
        await source.push(shop("shop_cert", OWN, "shop:2"))
        assert certificate(manager) == "shop_cert"

    play(story)


def test_route_whose_secret_was_missing_gets_the_stacks_own():
    async def story(manager):
        source = await PlannedSource(manager).add()
        await source.push(shop("cert"))
        await source.push(shop("cert", OWN))
        assert certificate(manager) == "shop_cert"

    play(story)
