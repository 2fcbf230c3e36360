"""Tests of `x-stackd.route` in short and long syntax, its errors, and routes from Traefik and Caddy labels."""

from __future__ import annotations

import pytest

from stackd.spec.routing.labels import labels_with_bad_ports, routing_in
from stackd.spec.stack import Route
from tests.support.builders.spec import a_service, problem_of, service_file

SHOP = Route(host="app.example.com", port=8000)
API = Route(host="app.example.com", path="/api", port=8000)
A, B = Route(host="a.test", port=8000), Route(host="b.test", port=8000)
GRPC = Route(host="a.test", port=9000, http2=True)


@pytest.mark.parametrize(
    ("written", "expected"),
    [
        ("app.example.com:8000", [SHOP]),
        ("App.Example.com/api/:8000", [Route(host="app.example.com", path="/api", port=8000)]),
        ('"*.example.com:80"', [Route(host="*.example.com", port=80)]),
        ("{host: app.example.com, port: 8000}", [SHOP]),
        (
            "{host: app.localhost, port: 9000, path: /rpc, tls: off, http2: true}",
            [Route(host="app.localhost", port=9000, path="/rpc", tls="off", http2=True)],
        ),
        ("[app.example.com:8000, {host: a.test, port: 1}]", [Route(host="a.test", port=1), SHOP]),
    ],
)
def test_route_is_parsed_from_short_long_and_list_syntax(written: str, expected: list[Route]) -> None:
    assert list(a_service(f"x-stackd: {{route: {written}}}").settings.routes) == expected


def test_service_has_no_routes_by_default() -> None:
    assert a_service().settings.routes == ()


@pytest.mark.parametrize(
    ("written", "hint"),
    [
        ("app.example.com", "port that the service listens on"),
        ("https://app.example.com:80", "remove http://"),
        ("app.example.com:70000", "65535"),
        ("192.0.2.1:80", "letters, digits"),
        ("münchen.example.com:80", "xn--"),
        ("{host: a.test}", "app.example.com:8000"),
        ("{host: a.test, port: 80, path: api}", "start the path with /"),
        ("{host: a.test, port: 80, drain: 30s}", "drain_time"),
    ],
)
def test_invalid_route_is_rejected_with_position_and_hint(written: str, hint: str) -> None:
    problem = problem_of(service_file(f"x-stackd: {{route: {written}}}"))
    assert problem.position.line == 4
    assert hint in (problem.hint or "")


def test_two_services_cannot_have_the_same_route() -> None:
    other = "  api: {image: nginx, x-stackd: {route: app.example.com:1}}"
    problem = problem_of(service_file("x-stackd: {route: app.example.com:8000}") + other)
    assert problem.code == "spec.route.duplicate"
    assert problem.position.line == 6


def test_service_cannot_inherit_the_route_of_another_service_of_its_stack() -> None:
    problem = problem_of(service_file("x-stackd: {route: app.example.com:8000}") + "  api: {extends: web}")
    assert problem.code == "spec.route.duplicate"


TRAEFIK = {
    "traefik.enable": "true",
    "traefik.http.routers.shop.rule": "Host(`app.example.com`)",
    "traefik.http.routers.shop.entrypoints": "websecure",
    "traefik.http.routers.shop.tls.certresolver": "le",
    "traefik.http.services.shop.loadbalancer.server.port": "8000",
}
RULE = "traefik.http.routers.shop.rule"


@pytest.mark.parametrize(
    ("labels", "expected"),
    [
        (TRAEFIK, [SHOP]),
        ({**TRAEFIK, RULE: "Host(`app.example.com`) && PathPrefix(`/api`)"}, [API]),
        ({**TRAEFIK, RULE: "Host(`b.test`) || Host(`a.test`)"}, [A, B]),
        ({"caddy": "app.example.com", "caddy.reverse_proxy": "{{upstreams 8000}}"}, [SHOP]),
        ({"caddy_0": "a.test", "caddy_0.reverse_proxy": "{{upstreams h2c 9000}}"}, [GRPC]),
        ({"team": "web"}, []),
        ({**TRAEFIK, "traefik.enable": "false"}, []),
    ],
)
def test_simple_traefik_and_caddy_labels_become_routes(labels: dict[str, str], expected: list[Route]) -> None:
    found = routing_in(labels)
    assert (list(found.routes), found.skipped) == (expected, ())


@pytest.mark.parametrize(
    ("labels", "named"),
    [
        ({**TRAEFIK, RULE: "Host(`a.test`) && Header(`x`, `y`)"}, RULE),
        ({**TRAEFIK, RULE: "HostRegexp(`.*`)"}, RULE),
        ({"traefik.tcp.routers.db.rule": "HostSNI(`*`)"}, "traefik.tcp.routers.db.rule"),
    ],
)
def test_host_with_an_unsupported_proxy_label_is_not_routed(labels: dict[str, str], named: str) -> None:
    found = routing_in(labels)
    reasons = (*found.skipped, *(router.unusable for router in found.routers))
    assert found.routes == ()
    assert any(named in reason.message for reason in reasons)


def test_caddy_site_with_an_unreadable_access_rule_is_blocked() -> None:
    (router,) = routing_in({"caddy": "a.test", "caddy.reverse_proxy": "{{upstreams 80}}", "caddy.basic_auth": "x"}).routers
    assert "caddy.basic_auth" in router.inline.problem.message


PORT = "traefik.http.services.shop.loadbalancer.server.port"


@pytest.mark.parametrize(
    ("labels", "expected"),
    [
        ({**TRAEFIK, PORT: "65536"}, [PORT]),
        ({"caddy": "a.test", "caddy.reverse_proxy": "{{upstreams 65536}}"}, ["caddy.reverse_proxy"]),
        ({**TRAEFIK, PORT: "65535"}, []),
        ({**TRAEFIK, PORT: "0"}, []),
        ({**TRAEFIK, PORT: "99999", "traefik.enable": "false"}, []),
        ({**TRAEFIK, PORT: "99999", "traefik.http.routers.shop.service": "api@internal"}, []),
        ({**TRAEFIK, PORT: "99999", "traefik.http.routers.shop.middlewares": "to-https"}, []),
    ],
)
def test_port_above_65535_is_bad_unless_it_may_be_a_placeholder(labels: dict[str, str], expected: list[str]) -> None:
    assert labels_with_bad_ports(labels) == expected
