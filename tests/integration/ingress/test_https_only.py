"""HTTPS-only routes without a certificate, with the real HAProxy and curl."""

from __future__ import annotations

import pytest

from stackd.engine.state.values import IngressSettings
from stackd.ingress.desired_state import ChallengeResponse, NodeIngress
from tests.integration.ingress.rules_support import USERS
from tests.support.servers.ingress_proxy import a_route, certificate_for, ingress_proxy

pytestmark = pytest.mark.needs("root", "net", "haproxy")

CDN = "127.9.0.1"
LOGIN = ("-u", "ann:pä:ss")
SITES = (
    a_route("app.test"),
    a_route("app.test/admin", USERS, is_https_only=True),
    a_route("app.test/private", is_https_only=True),
    a_route("new.test", is_https_only=True),
    a_route("old.test", USERS),
)


def serve(proxy, *certified):
    wanted = NodeIngress(
        ports=(80, 443),
        sites=SITES,
        chains=tuple(map(certificate_for, certified)),
        answers=(ChallengeResponse(token="token", answer="proof"),),
        settings=IngressSettings(trusted_proxies=(f"{CDN}/32",)),
    )
    proxy.reconciler.submit(wanted)
    proxy.reconciler.barrier().result(60)
    assert not proxy.reconciler.warning


@pytest.fixture(scope="module")
def proxy(tmp_path_factory):
    with ingress_proxy(tmp_path_factory.mktemp("proxy")) as proxy:
        yield proxy


def test_other_routes_challenges_and_trusted_proxies_are_served(proxy):
    serve(proxy)
    assert proxy.get("http://app.test/").status == 200
    assert proxy.get("http://old.test/", *LOGIN).status == 200
    assert proxy.get("http://new.test/.well-known/acme-challenge/token").body == "proof"
    behind = {"source": CDN, "X_Forwarded_Proto": "https"}
    assert [proxy.get("http://app.test/admin", *login, **behind).status for login in ((), LOGIN)] == [401, 200]


@pytest.mark.parametrize("url", ["new.test/", "app.test/admin", "app.test/private", "app.test/x/../private"])
def test_plain_http_is_refused_without_asking_for_the_password(proxy, url):
    serve(proxy)
    for response in (
        proxy.get(f"http://{url}"),
        proxy.get(f"http://{url}", *LOGIN),
        proxy.get(f"http://{url}", X_Forwarded_Proto="https"),
        proxy.get(f"http://{url}", source=CDN, X_Forwarded_Proto="http"),
    ):
        assert (response.status, "www-authenticate" in response.headers) == (403, False)
        assert "needs HTTPS" in response.body


def test_route_redirects_while_it_has_a_certificate_and_refuses_again_without(proxy):
    serve(proxy, "new.test")
    assert [proxy.get(url).status for url in ("http://new.test/", "https://new.test/")] == [308, 200]
    serve(proxy)
    assert proxy.get("http://new.test/").status == 403
