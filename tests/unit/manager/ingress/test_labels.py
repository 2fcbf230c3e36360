"""Routes and rules from Traefik and Caddy labels, as ingress nodes receive them."""

from __future__ import annotations

import msgspec
import pytest

from stackd.base.records import pairs
from stackd.engine.admit.inputs import IngressChanges, UpdateCluster
from stackd.ingress.desired_state import IngressRoute
from stackd.manager.views.routes.ingress import router_order_warnings
from stackd.spec.routing.router import PathMatch
from stackd.spec.routing.rules import BasicAuth, RateLimit, Redirect, Rules
from stackd.spec.routing.traefik_middlewares import labels_of_configuration
from stackd.spec.stack import ForwardAuth
from tests.support.builders.engine import TEST_USER
from tests.support.builders.routes import RoutedCluster, labelled, routed
from tests.unit.manager.ingress.labels_support import ALLOW, OFFICE, WEB

APR1 = "$apr1$abcdefgh$FBwExRW4dCc8aL.OvjpIE1"
CADDY = "caddy=a.test\ncaddy.reverse_proxy={{upstreams 80}}\n"
SSO = Rules(forward_auth=ForwardAuth(url="http://web:9091/verify", headers=("Remote-User",)))


def routes_from(labels: str, **fields: object) -> dict[str, IngressRoute]:
    return RoutedCluster().deploy(web=labelled(labels, **fields))


def with_middleware(*options: str) -> str:
    return WEB + "~routers.web.middlewares=m@docker\n" + "\n".join(f"~middlewares.m.{option}" for option in options)


@pytest.mark.parametrize(
    ("options", "rules"),
    [
        (["redirectScheme.scheme=https"], None),
        (["replacepathregex.regex=^/(.*)", "replacepathregex.replacement=/site/a.test/$1"], Rules(add_prefix="/site/a.test")),
        (["replacepathregex.regex=^/api/(.*)", "replacepathregex.replacement=/${1}"], Rules(strip_prefixes=("/api",))),
        (["compress=true"], Rules(compress=True)),
        (["ipWhiteList.sourceRange=10.0.0.0/8, ::1"], Rules(allow=(("10.0.0.0/8", "::1/128"),))),
        (["stripprefix.prefixes=/a,/b/"], Rules(strip_prefixes=("/a", "/b"))),
        ([f"basicauth.users=ann:{APR1}"], Rules(basic_auth=BasicAuth(logins=(("ann", APR1),), keeps_authorization=True))),
        (["forwardauth.address=http://web:9091/verify", "forwardauth.authResponseHeaders=Remote-User"], SSO),
        (
            ["forwardauth.address=http://web:9091/", "forwardauth.authResponseHeadersRegex=^(X-Auth-|Remote-)(.*)$"],
            Rules(forward_auth=ForwardAuth(url="http://web:9091/", headers=("X-Auth-*", "Remote-*"))),
        ),
        (["ratelimit.average=30", "ratelimit.period=1m"], Rules(rate_limit=RateLimit(per_second=0.5, burst=1))),
        (
            [
                "headers.stsSeconds=60",
                "headers.stsPreload=true",
                "headers.customResponseHeaders.X-A=b",
                "headers.SSLRedirect=true",
            ],
            Rules(headers=(("Strict-Transport-Security", "max-age=60; preload"), ("X-A", "b"))),
        ),
        (
            [r"redirectregex.regex=^https?://a\.test/(.*)", "redirectregex.replacement=https://www.a.test/${1}"],
            Rules(redirects=(Redirect(location="https://www.a.test", status=307),)),
        ),
        ([r"redirectregex.regex=^https?://www\.(.+)", "redirectregex.replacement=https://$1"], None),
    ],
)
def test_traefik_middleware_is_converted_to_route_rules(options: list[str], rules: Rules | None) -> None:
    route = routes_from(with_middleware(*options))["a.test"]
    assert (route.status, route.rules) == (0, rules)


def test_redirect_of_fixed_paths_leaves_the_others_to_the_service() -> None:
    regex = "redirectregex.regex=https://(.*)/.well-known/(?:card|cal)dav"
    route = routes_from(with_middleware(regex, "redirectregex.replacement=https://${1}/remote.php/dav"))["a.test"]
    targets = {one.path: one.location for one in route.rules.redirects}
    assert (targets["/.well-known/caldav"], len(route.servers)) == ("https://a.test/remote.php/dav", 1)


@pytest.mark.parametrize(
    ("options", "words"),
    [
        ([], "stackd cluster update --middlewares"),
        (["chain.middlewares=m"], "cycle"),
        (["chain.middlewares=missing@file"], "missing@file is not defined"),
        (["plugin.crowdsec.enabled=true"], "unsupported type plugin"),
        (["ipallowlist.sourcerange="], "is empty"),
        (["basicauth.users=ann:"], "htpasswd"),
        (["basicauth.usersfile=/etc/users"], "/run/secrets/NAME"),
        (["forwardauth.address=https://elsewhere.example/verify"], "names no service"),
        (
            ["forwardauth.address=http://web/", "forwardauth.authresponseheadersregex=User$"],
            "list the headers in authresponseheaders",
        ),
        (["redirectregex.regex=^(a+)+$", "redirectregex.replacement=x"], "`redirect: HOST`"),
    ],
)
def test_route_with_an_unresolved_middleware_answers_503_and_says_what_to_write(options: list[str], words: str) -> None:
    shop = RoutedCluster()
    route = shop.deploy(web=labelled(with_middleware(*options)))["a.test"]
    assert (route.status, route.servers) == (503, ())
    assert words in shop.warnings()


@pytest.mark.parametrize("regex", [r"(^.*\/wiki$)", "^(https?://[^/]+/[a-z0-9_]+)$", "^(https://a.test/wiki)$"])
def test_redirect_adds_a_slash_to_the_routes_path(regex: str) -> None:
    labels = with_middleware(f"redirectregex.regex={regex}", "redirectregex.replacement=${1}/")
    route = routes_from(f"{labels}\n~routers.web.rule=Host(`a.test`) && PathPrefix(`/wiki`)")["a.test/wiki"]
    assert route.rules.redirects == (Redirect(location="https://a.test/wiki/", status=307, keeps_path=False, path="/wiki"),)


def test_chain_uses_middlewares_of_other_services_and_of_the_cluster() -> None:
    shop = RoutedCluster()
    web = labelled(with_middleware("chain.middlewares=office,gzip@file"))
    assert shop.deploy(web=web, traefik=labelled(OFFICE))["a.test"].status == 503
    file = labels_of_configuration({"http": {"middlewares": {"gzip": {"compress": {}}}}})
    shop.cluster.submit(UpdateCluster(principal=TEST_USER, ingress=IngressChanges(middlewares=pairs(file))))
    assert shop.routes()["a.test"].rules == Rules(allow=ALLOW.allow, compress=True)
    assert shop.deploy(web=web)["a.test"].status == 503, "the definition has gone with its service"


@pytest.mark.parametrize(
    ("second", "statuses"),
    [
        ("Host(`a.test`) && PathPrefix(`/admin`)", {"a.test": 0, "a.test/admin": 0}),
        ("Host(`a.test`) && PathPrefix(`/admin`) && Method(`POST`)", {"a.test": 0, "a.test/admin": 503}),
        ("PathPrefix(`/admin`)", {"a.test": 0, "a.test/admin": 503}),
        ("Host(`a.test`) && PathRegexp(`admin`)", {"a.test": 503}),
        ("Host(`a.test`", {"a.test": 503}),
        pytest.param("Host(" + "`a` " * 100, {"a.test": 503}, id="unclosed list, which must not backtrack"),
        ("Host(`b.test`) && Method(`POST`)", {"a.test": 0}),
    ],
)
def test_unrestricted_traefik_router_never_serves_requests_that_a_restricted_one_may_match(
    second: str, statuses: dict[str, int]
) -> None:
    found = routes_from(f"{WEB}{OFFICE}~routers.admin.rule={second}\n~routers.admin.middlewares=office")
    assert {name: route.status for name, route in found.items()} == statuses


def test_stricter_of_two_traefik_routers_for_a_path_wins_and_one_that_only_redirects_to_https_is_ignored() -> None:
    labels = f"""{WEB}{OFFICE}~routers.web.entrypoints=websecure
        ~routers.web.middlewares=office
        ~routers.lan.rule=Host(`a.test`)
        ~routers.lan.entrypoints=lan
        ~routers.lan.priority=1000
        ~routers.http.rule=Host(`a.test`)
        ~routers.http.entrypoints=web
        ~routers.http.middlewares=https-redirect@file"""
    assert routes_from(labels)["a.test"].rules == ALLOW


def test_router_that_redirects_to_https_keeps_its_access_rule() -> None:
    labels = f"""{WEB}{OFFICE}~routers.web.tls=true
        ~routers.admin.rule=Host(`a.test`) && PathPrefix(`/admin`)
        ~routers.admin.middlewares=secure,office
        ~middlewares.secure.redirectscheme.scheme=https"""
    assert routes_from(labels)["a.test/admin"].rules == ALLOW


@pytest.mark.parametrize(("names", "status"), [("to-https@file", 0), ("login@file", 503), ("to-https,auth-redirect", 503)])
def test_unrestricted_router_does_not_replace_a_plain_http_router_that_may_require_authentication(
    names: str, status: int
) -> None:
    labels = f"""{WEB}~routers.web.entrypoints=websecure
        ~routers.tunnel.rule=Host(`a.test`)
        ~routers.tunnel.entrypoints=web
        ~routers.tunnel.middlewares={names}"""
    assert routes_from(labels)["a.test"].status == status


@pytest.mark.parametrize(
    ("regex", "paths"),
    [
        ("^/(api|app/v1)(/|$)", {"/api": PathMatch.SEGMENTS, "/app/v1": PathMatch.SEGMENTS}),
        ("^/api(/|$)", {"/api": PathMatch.SEGMENTS}),
        (r"^/robots\.txt$", {"/robots.txt": PathMatch.EXACT}),
        ("^/a[0-9]+", {}),
    ],
)
def test_path_regexp_that_only_lists_alternatives_becomes_one_route_per_path(regex: str, paths: dict[str, PathMatch]) -> None:
    found = routes_from(f"{WEB}~routers.web.rule=Host(`a.test`) && PathRegexp(`{regex}`)")
    assert {route.path: route.match for route in found.values()} == paths


@pytest.mark.parametrize(("priority", "served"), [(1, ["a.test", "a.test/api"]), (1000, ["a.test"])])
def test_priority_decides_between_a_shorter_and_a_longer_path(priority: int, served: list[str]) -> None:
    api = labelled(f"{WEB}~routers.web.rule=Host(`a.test`) && PathPrefix(`/api`)")
    assert list(RoutedCluster().deploy(web=labelled(f"{WEB}~routers.web.priority={priority}"), api=api)) == served


def test_newer_service_with_a_higher_priority_takes_over_a_route() -> None:
    shop = RoutedCluster()
    shop.deploy(web=labelled(WEB))
    found = shop.deploy(web=labelled(WEB), maintenance=labelled(f"{WEB}~routers.web.priority=99"))
    assert found["a.test"].service == "shop_maintenance"


def test_missing_backend_port_is_taken_from_the_server_url_from_expose_or_from_the_image() -> None:
    rule, shop = "~routers.web.rule=Host(`a.test`)\n", RoutedCluster()
    by_url = routes_from(f"{rule}~services.x.loadbalancer.server.url=https://web:8443")["a.test"]
    assert (by_url.port, by_url.https) == (8443, True)
    assert routes_from(rule, exposed_ports=(3000, 9090))["a.test"].port == 3000
    assert routes_from(rule, closed_ports=("4000-4001", "53/udp"))["a.test"].port == 4000
    assert shop.deploy(web=labelled(rule))["a.test"].status == 503
    shop.put(msgspec.structs.replace(shop.view.status_of(shop.cluster.running()[0].id), image_port=8080))
    assert (shop.routes()["a.test"].port, len(shop.routes()["a.test"].servers)) == (8080, 1)


@pytest.mark.parametrize(
    ("labels", "rules"),
    [
        ("caddy.tls=internal\ncaddy.encode=zstd gzip", Rules(compress=True)),
        ('caddy.header.X-A="b c"\ncaddy.header.-Server=', Rules(headers=(("Server", ""), ("X-A", "b c")))),
        (f"caddy.basicauth.ann={APR1}", Rules(basic_auth=BasicAuth(logins=(("ann", APR1),), keeps_authorization=True))),
        ("caddy.forward_auth=web:9091\ncaddy.forward_auth.uri=/verify\ncaddy.forward_auth.copy_headers=Remote-User", SSO),
        ("caddy.@out.not=remote_ip 10.0.0.0/8\ncaddy.respond=@out 403", ALLOW),
        ("caddy.import=lan\ncaddy_1=(lan)\ncaddy_1.@out.not.client_ip=10.0.0.0/8\ncaddy_1.abort=@out", ALLOW),
        ("caddy.redir=https://b.test{uri} permanent", Rules(redirects=(Redirect(location="https://b.test", status=301),))),
    ],
)
def test_caddy_directive_is_converted_to_route_rules(labels: str, rules: Rules) -> None:
    route = routes_from(CADDY + labels)["a.test"]
    assert (route.status, route.rules) == (0, rules)


def test_caddy_paths_inherit_the_sites_rules_and_backend() -> None:
    more = f"""caddy.encode=gzip
        caddy.0_handle_path=/api/*
        caddy.0_handle_path.reverse_proxy={{{{upstreams 81}}}}
        caddy.basic_auth=/admin*
        caddy.basic_auth.ann={APR1}"""
    assert {name: (route.port, route.rules.names) for name, route in routes_from(CADDY + more).items()} == {
        "a.test": (80, ("compress",)),
        "a.test/admin": (80, ("users", "compress")),
        "a.test/api": (81, ("strip_path", "compress")),
    }


@pytest.mark.parametrize(
    ("api", "is_restricted"),
    [
        ("caddy.handle_1=/api/*\ncaddy.handle_1.reverse_proxy={{upstreams 81}}", False),
        ("caddy.handle.handle=/api/*\ncaddy.handle.handle.reverse_proxy={{upstreams 81}}", True),
        ("caddy.handle.reverse_proxy_1=/api/* {{upstreams 81}}", True),
        ("caddy.reverse_proxy=/api/* {{upstreams 81}}", True),
    ],
)
def test_caddy_path_is_exempt_from_the_rules_of_the_default_handle_block_only_if_it_has_its_own_handle_block(
    api: str, is_restricted: bool
) -> None:
    found = routes_from(
        f"caddy=a.test\ncaddy.handle.basic_auth.ann={APR1}\ncaddy.handle.reverse_proxy={{{{upstreams}}}}\n{api}"
    )
    assert [found[name].rules is not None for name in ("a.test", "a.test/api")] == [True, is_restricted]


@pytest.mark.parametrize(
    ("upstream", "status", "port"),
    [("web:81", 0, 81), ("http://shop_web", 0, 80), ("other:81", 503, 0), ("a.test:81", 503, 0), ("10.0.0.1:81", 503, 0)],
)
def test_caddy_upstream_may_name_the_service_itself(upstream: str, status: int, port: int) -> None:
    web = labelled(f"caddy=a.test\ncaddy.log_skip=/health\ncaddy.reverse_proxy={upstream}")
    route = RoutedCluster().deploy(web=web, other=routed())["a.test"]
    assert (route.status, route.port) == (status, port)


@pytest.mark.parametrize("label", ["caddy.import=auth", "caddy.authorize=with policy", "caddy.tls.client_auth.mode=require"])
def test_caddy_site_with_an_unknown_directive_answers_503(label: str) -> None:
    assert routes_from(CADDY + label)["a.test"].status == 503


@pytest.mark.parametrize(("entry_point", "served"), [("lan", ["a.test", "a.test/api"]), ("websecure", ["a.test"])])
def test_priority_counts_only_between_routers_that_share_an_entry_point(entry_point, served):
    web = labelled(f"{WEB}~routers.web.priority=1000\n~routers.web.entrypoints={entry_point}")
    api = labelled(f"{WEB}~routers.web.rule=Host(`a.test`) && PathPrefix(`/api`)\n~routers.web.entrypoints=websecure")
    assert list(RoutedCluster().deploy(web=web, api=api)) == served


def test_protection_of_a_folder_extends_to_its_path_without_the_final_slash() -> None:
    admin = "~routers.admin.rule=Host(`a.test`) && PathPrefix(`/admin/`)\n~routers.admin.middlewares=office"
    shop = RoutedCluster()
    shop.deploy(web=labelled(WEB + OFFICE + admin))
    assert any("also protects /admin," in warning.message for warning in router_order_warnings(shop.view, {"shop"}))


def test_usual_options_of_a_redirect_to_https_cause_no_warning() -> None:
    options = ("redirectscheme.scheme=https", "redirectscheme.permanent=true", "redirectscheme.port=443")
    shop = RoutedCluster()
    assert shop.deploy(web=labelled(with_middleware(*options)))["a.test"].status == 0
    assert shop.warnings() == ""
