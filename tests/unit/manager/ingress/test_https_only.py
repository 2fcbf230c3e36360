"""Which routes refuse plain HTTP while they have no certificate, and which an upgrade spares."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from stackd.base.levels import FEATURE_LEVEL
from stackd.engine.admit.inputs import PutCertificates, RaiseLevel
from stackd.engine.state.model import Certificate
from stackd.manager.views.hazards.reports import hazard_problems
from stackd.manager.views.routes.ingress import name_problems, name_views
from stackd.spec.stack import Route
from tests.support.builders.manager import NOW
from tests.support.builders.routes import RoutedCluster, labelled, routed

HOST = "a.example.com"
NO_CERTIFICATE = f"shop: {HOST} of shop_web needs HTTPS, but can get no certificate"
STRICT = Route(host=HOST, port=80, hsts=True)
WEB = f"~routers.web.rule=Host(`{HOST}`)\n~services.web.loadbalancer.server.port=80\n"
SECURE = f"{WEB}~routers.web.entrypoints=websecure\n"
BOTH = f"{SECURE}~routers.plain.rule=Host(`{HOST}`)\n~routers.plain.entrypoints=web\n"
LOGIN = "~middlewares.login.basicauth.users=eve:$apr1$abcdefgh$FBwExRW4dCc8aL.OvjpIE1\n~routers.web.middlewares=login\n"
REDIRECT = "~middlewares.up.redirectscheme.scheme=https\n~routers.plain.middlewares=up\n"


def cluster_at(level):
    shop = RoutedCluster()
    shop.put(replace(shop.view.cluster, feature_level=level))
    return shop


def problems(shop):
    return [problem.what for problem in (*name_problems(shop.view), *hazard_problems(shop.view))]


@pytest.mark.parametrize(
    ("service", "is_https_only"),
    [
        (routed(Route(host=HOST, port=80)), False),
        (routed(replace(STRICT, tls="off")), False),
        (labelled(WEB), False),
        (labelled(WEB + LOGIN), False),
        (labelled(f"{WEB}~routers.web.entrypoints=web,websecure"), False),
        (labelled(f"{WEB}~routers.web.entrypoints=web-insecure"), False),
        (labelled(BOTH), False),
        (labelled(f"{BOTH}{LOGIN}~routers.plain.middlewares=login"), False),
        (labelled(f"caddy=http://{HOST}\ncaddy.reverse_proxy={{{{upstreams 80}}}}"), False),
        (routed(STRICT), True),
        (routed(Route(host=HOST, port=80, tls="bought")), True),
        (routed(Route(host=HOST, port=80, users="admins")), True),
        (labelled(SECURE), True),
        (labelled(f"{WEB}~routers.web.tls=true"), True),
        (labelled(BOTH + REDIRECT), True),
        (labelled(BOTH + LOGIN), True),
        (labelled(f"caddy={HOST}\ncaddy.reverse_proxy={{{{upstreams 80}}}}"), True),
    ],
)
def test_route_is_https_only_unless_it_is_also_meant_for_plain_http(service, is_https_only):
    shop = cluster_at(FEATURE_LEVEL)
    shop.put_secret("admins", b"ann:hunter2")
    assert shop.deploy(web=service)[HOST].is_https_only is is_https_only
    has_secret = any(route.tls == "bought" for route in service.routes)
    assert (NO_CERTIFICATE in problems(shop)) is (is_https_only and not has_secret)


def test_status_reports_a_refusing_route_only_if_no_certificate_is_on_its_way():
    shop = cluster_at(FEATURE_LEVEL)
    shop.deploy(web=routed(STRICT, replace(STRICT, host="a.test")))
    assert problems(shop) == [NO_CERTIFICATE]
    assert name_views(shop.view)[0].message.startswith("plain HTTP is refused: run `stackd cluster update --acme-email")


def test_upgrade_keeps_a_route_in_clear_text_until_its_certificate_comes_but_no_new_one():
    shop = cluster_at(12)
    shop.deploy(web=routed(STRICT))
    shop.cluster.convert()
    shop.cluster.submit(RaiseLevel(level=FEATURE_LEVEL))
    assert not shop.routes()[HOST].is_https_only
    assert problems(shop) == [NO_CERTIFICATE]

    routes = shop.deploy(web=routed(replace(STRICT, compress=True), replace(STRICT, path="/admin")))
    assert [routes[name].is_https_only for name in (HOST, f"{HOST}/admin")] == [False, True]

    certificate = Certificate(host=HOST, chain=b"chain", sealed_key=b"yek", issued_at=NOW, renew_at=NOW, until=NOW)
    shop.cluster.submit(PutCertificates(certificates=(certificate,)))
    assert (shop.routes()[HOST].is_https_only, problems(shop)) == (True, [])
