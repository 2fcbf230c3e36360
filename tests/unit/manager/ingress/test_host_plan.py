"""Traefik's order of routers beside other routes, and with a default rule."""

from __future__ import annotations

import pytest

from stackd.engine.admit.inputs import Rejected
from stackd.spec.stack import Route
from tests.support.builders.routes import NODE, RoutedCluster, labelled, routed
from tests.unit.manager.ingress.labels_support import ALLOW, OFFICE, WEB

LAN = "~routers.lan.rule=Host(`a.test`) && ClientIP(`10.0.0.0/8`)\n"
OUTRANKED = f"""{WEB}{OFFICE}~routers.web.rule=Host(`a.test`) || Host(`www.a.test`) || Host(`old.a.test`)
    ~routers.api.rule=Host(`a.test`) && PathPrefix(`/api`)\n"""


def deployed(labels: str) -> RoutedCluster:
    shop = RoutedCluster()
    shop.deploy(web=labelled(labels))
    return shop


def cells(shop: RoutedCluster):
    shop.routes()
    sites = (site for message in shop.table.messages(NODE) for site in message.sites)
    return {(site.cell.prefix, *site.cell.clients): site.status or site.service for site in sites if site.cell}


def test_access_rule_of_a_traefik_service_is_enforced() -> None:
    shop = deployed(f"{WEB}{OFFICE}~services.web.middlewares=office")
    assert (shop.routes()["a.test"].rules, shop.problems()) == (ALLOW, [])


@pytest.mark.parametrize("label", ["~services.web.middlewares=sso@file", "~router.web.middlewares=office", "traefik.enable=0"])
def test_rule_that_cannot_be_enforced_blocks_the_route(label) -> None:
    shop = deployed(WEB + label)
    assert shop.routes()["a.test"].status == 503
    assert "a.test" in shop.problems()[0]


def redirecting(rule: str, regex: str, replacement: str) -> str:
    moved = f"~middlewares.moved.redirectregex.regex={regex}\n~middlewares.moved.redirectregex.replacement={replacement}"
    return f"{WEB}~routers.old.rule={rule}\n~routers.old.middlewares=moved\n{moved}\n"


def test_unsupported_router_that_redirects_blocks_the_route() -> None:
    labels = redirecting("Host(`a.test`) && Header(`Role`, `guest`)", "^https?://[^/]+/(.*)", "https://login.test/$1")
    assert deployed(labels).routes()["a.test"].status == 503


def test_unsupported_router_that_protects_a_path_is_reported_but_leaves_the_route_of_a_stack_file_online() -> None:
    rule = "Host(`a.test`) && PathPrefix(`/admin`) && Header(`Role`, `guest`)"
    shop, admin = RoutedCluster(), f"{WEB}{OFFICE}~routers.web.rule={rule}\n~routers.web.middlewares=office"
    shop.deploy(web=routed(Route(host="a.test", port=80)), admin=labelled(admin))
    assert {name: route.status for name, route in shop.routes().items()} == {"a.test": 0}
    assert "a.test of shop_web serves requests that Traefik would refuse" in shop.problems()[0]


def test_path_that_a_router_excludes_does_not_fall_through_to_the_route_of_a_stack_file() -> None:
    shop, rule = RoutedCluster(), "Host(`a.test`) && PathPrefix(`/api`) && !PathPrefix(`/api/internal`)"
    shop.deploy(web=routed(Route(host="a.test", port=80)), api=labelled(f"{WEB}~routers.web.rule={rule}"))
    assert cells(shop)["/api/internal",] == 404


@pytest.mark.parametrize("regex", ["^http://(.*)", r"^https?://www\.(.+)"])
def test_usual_catch_all_redirects_block_nothing(regex: str) -> None:
    found = RoutedCluster().deploy(web=labelled(redirecting("HostRegexp(`.+`)", regex, "https://$1")))
    assert len(found["a.test"].servers) == 1


def test_path_whose_open_router_traefik_never_reaches_is_protected() -> None:
    found = deployed(f"{OUTRANKED}~routers.web.middlewares=office").routes()
    assert {route.rules for route in found.values()} == {ALLOW}


def test_longer_rule_never_lifts_the_protection_of_a_path() -> None:
    shop = RoutedCluster()
    assert shop.deploy(web=labelled(f"{OUTRANKED}~routers.api.middlewares=office"))["a.test/api"].rules == ALLOW
    assert "whose rule is longer" in shop.problems()[0]


def test_clients_that_a_router_does_not_match_fall_through_to_the_next() -> None:
    assert cells(deployed(WEB + LAN)) == {("/",): "shop_web", ("/", "10.0.0.0/8"): "shop_web"}


def test_client_falls_through_to_the_route_of_a_stack_file() -> None:
    shop, admin = RoutedCluster(), f"{WEB}~routers.web.rule=Host(`a.test`) && PathPrefix(`/a`) && ClientIP(`10.0.0.0/8`)"
    shop.deploy(web=routed(Route(host="a.test", port=80)), admin=labelled(admin))
    assert cells(shop) == {("/",): "shop_web", ("/a",): "shop_web", ("/a", "10.0.0.0/8"): "shop_admin"}


def test_host_name_with_too_many_overlapping_routers_is_blocked() -> None:
    shop, labels = RoutedCluster(), "\n".join(f"~routers.r{n}.rule=Host(`a.test`) && !Path(`/{n}`)" for n in range(60))
    assert shop.deploy(web=labelled(WEB + labels))["a.test"].status == 503
    assert "too many" in shop.problems()[0]


def test_default_rule_applies_from_a_services_next_change_and_only_if_it_asks_for_traefik() -> None:
    shop, labels = RoutedCluster(), "traefik.enable=true"
    shop.deploy(web=labelled(labels))
    assert "--default-rule" in shop.warnings()
    assert isinstance(shop.set_default_rule("Host(`{{ nothing .Name }}`)"), Rejected)
    shop.set_default_rule('Host(`{{ index .Labels "com.docker.compose.service" }}.test`)')
    assert shop.routes() == {}
    found = shop.deploy(
        web=labelled(labels, exposed_ports=(80,)),
        admin=labelled(f"{OFFICE}~routers.x.middlewares=office", exposed_ports=(80,)),
        db=labelled("team=a", exposed_ports=(5432,)),
    )
    assert ({name: one.rules for name, one in found.items()}, shop.warnings()) == ({"web.test": None, "admin.test": ALLOW}, "")
