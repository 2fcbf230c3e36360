"""Routes and rules from the labels of Traefik 1."""

from __future__ import annotations

import pytest

from stackd.spec.routing.rules import BasicAuth, RateLimit, Redirect, Rules
from stackd.spec.stack import ForwardAuth
from tests.support.builders.routes import RoutedCluster, labelled

APR1 = "$apr1$abcdefgh$FBwExRW4dCc8aL.OvjpIE1"
USERS = Rules(basic_auth=BasicAuth(logins=(("ann", APR1),), keeps_authorization=True))
ALLOW = Rules(allow=(("10.0.0.0/8",),))


def frontend(*options: str) -> str:
    return "\n".join(["traefik.port=81", *(f"traefik.frontend.{one}" for one in ("rule=Host:a.test", *options))])


@pytest.mark.parametrize(
    ("options", "rules"),
    [
        (["passHostHeader=true", "redirect.entryPoint=https", "redirect.permanent=true"], None),
        ([f"auth.basic=ann:{APR1}"], USERS),
        ([f"auth.basic.users=ann:{APR1}"], USERS),
        (["whiteList.sourceRange=10.0.0.0/8", "whiteList.useXForwardedFor=true"], ALLOW),
        (["auth.forward.address=http://web:91/"], Rules(forward_auth=ForwardAuth(url="http://web:91/", headers=()))),
        (["headers.customResponseHeaders=X-A: b:c||Server:"], Rules(headers=(("X-A", "b:c"), ("Server", "")))),
        (
            ["rateLimit.extractorFunc=client.ip", "rateLimit.rateSet.a.average=5", "rateLimit.rateSet.a.period=10s"],
            Rules(rate_limit=RateLimit(per_second=0.5, burst=1)),
        ),
        (
            ["redirect.regex=^https?://a.test/(.*)", "redirect.replacement=https://b.test/$1"],
            Rules(redirects=(Redirect(location="https://b.test", status=307),)),
        ),
    ],
)
def test_traefik_v1_frontend_option_is_converted_to_route_rules(options: list[str], rules: Rules | None) -> None:
    shop = RoutedCluster()
    route = shop.deploy(web=labelled(frontend(*options) + "\ntraefik.backend=web"))["a.test"]
    assert (route.status, route.rules, shop.warnings()) == (0, rules, "")


def test_traefik_v1_rule_can_list_several_hosts_and_rewrite_the_path() -> None:
    found = RoutedCluster().deploy(web=labelled(frontend("rule=Host: a.test, b.test; PathPrefixStrip: /x; AddPrefix: /y")))
    rules = Rules(strip_prefixes=("/x",), add_prefix="/y")
    assert {name: route.rules for name, route in found.items()} == {"a.test/x": rules, "b.test/x": rules}


def test_traefik_v1_segment_labels_inherit_from_the_labels_without_a_segment_name() -> None:
    labels = f"""{frontend("whiteList.sourceRange=10.0.0.0/8")}
        traefik.plain.frontend.entryPoints=http
        traefik.plain.frontend.redirect.entryPoint=https
        traefik.secure.frontend.entryPoints=https
        traefik.admin.frontend.rule=Host:b.test
        traefik.admin.port=82"""
    found = RoutedCluster().deploy(web=labelled(labels))
    assert {name: (route.port, route.rules) for name, route in found.items()} == {"a.test": (81, ALLOW), "b.test": (82, ALLOW)}


@pytest.mark.parametrize(
    ("option", "words"),
    [
        ("auth.digest.users=ann:realm:0", "use a basicauth"),
        ("auth.basic=", "needs a list of users"),
        ("whiteList.sourceRange=office", "not a valid network"),
        ("whitelsit.sourceRange=10.0.0.0/8", "traefik.frontend.whitelsit.sourcerange"),
    ],
)
def test_traefik_v1_frontend_with_an_unresolved_option_answers_503(option: str, words: str) -> None:
    shop = RoutedCluster()
    assert shop.deploy(web=labelled(frontend(option)))["a.test"].status == 503
    assert words in shop.warnings()


def test_traefik_v2_routers_take_precedence_over_v1_frontends() -> None:
    shop = RoutedCluster()
    labels = f"{frontend()}\n~routers.web.rule=Host(`b.test`)\n~services.web.loadbalancer.server.port=80"
    assert list(shop.deploy(web=labelled(labels))) == ["b.test"]
    assert "Traefik 1 are ignored: traefik.frontend.rule, traefik.port" in shop.warnings()
