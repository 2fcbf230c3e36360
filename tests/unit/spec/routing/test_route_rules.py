"""The keys for rules in `x-stackd.route`."""

from __future__ import annotations

import pytest

from stackd.base.time import MINUTE
from stackd.spec.routing.rules import rules_of
from stackd.spec.routing.validation import route_errors
from stackd.spec.stack import ForwardAuth, Route
from tests.support.builders.spec import a_service, problem_of, service_file


def route_of(keys: str) -> Route:
    (route,) = a_service(f"x-stackd: {{route: {{host: a.test, {keys}}}}}").settings.routes
    return route


def test_route_with_a_redirect_needs_no_port() -> None:
    assert route_of("redirect: B.test") == Route(host="a.test", port=0, redirect="b.test")


def test_all_rules_of_an_http_route_are_parsed_from_the_stack_file() -> None:
    route = route_of(
        "port: 80, path: /x, strip_path: true, allow: [10.1.2.3/8, '::1'], users: admins, hsts: true, security_headers: true,"
        " compress: true, timeout: 30m, headers: {Server: '', X-A: 1}, middlewares: shared@file,"
        " forward_auth: {url: 'http://sso:4180/oauth2/auth', headers: X-User, sign_in: /oauth2/start}"
    )
    assert (route.allow, route.timeout_ns, route.middlewares) == (("10.0.0.0/8", "::1/128"), 30 * MINUTE, ("shared@file",))
    assert route.headers == (("Server", ""), ("X-A", "1"))
    assert route.forward_auth == ForwardAuth(url="http://sso:4180/oauth2/auth", headers=("X-User",), sign_in="/oauth2/start")
    assert rules_of(route).names == ("allow", "users", "forward_auth", "strip_path", "headers", "compress", "timeout")
    assert list(route_errors(route)) == []


@pytest.mark.parametrize(
    ("keys", "words"),
    [
        ("port: 80, allow: []", "is empty"),
        ("port: 80, allow: ''", "not a valid network"),
        ("port: 80, allow: null", "allow"),
        ("port: 80, allow: [10.0.0.0/33]", "not a valid network"),
        ("port: 80, users: ''", "not a valid name"),
        ("port: 80, users: null", "users"),
        ("port: 80, users: admins, tls: off", "unencrypted"),
        ("port: 80, forward_auth: ''", "not a valid URL"),
        ("port: 80, forward_auth: null", "forward_auth"),
        ("port: 80, forward_auth: 'authelia:9091'", "not a valid URL"),
        ("port: 80, strip_path: true", "needs a path"),
        ("port: 80, timeout: 1ms", "between 1s and 168h"),
        ("port: 80, headers: {'a b': c}", "header name"),
        ("port: 80, headers: {Content-Length: 1}", "header for a rule"),
        ("redirect: a.test", "redirects to itself"),
        ("redirect: b.test/path", "redirect target"),
    ],
)
def test_invalid_or_empty_http_route_rule_is_an_error(keys: str, words: str) -> None:
    assert words in problem_of(service_file(f"x-stackd: {{route: {{host: a.test, {keys}}}}}")).message


def test_route_from_the_api_is_validated_like_one_from_a_file() -> None:
    route = Route(host="a.test", port=0, allow=("everyone",), headers=(("a\r\nb", "c"),), forward_auth=ForwardAuth(url="x"))
    assert len(list(route_errors(route))) == 4
