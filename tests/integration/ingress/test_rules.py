"""Each rule of a route, and the ways around it, with the real HAProxy and curl. The long variant adds a 50 ms round trip."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.integration.ingress.rules_support import ROUTES
from tests.support.servers.ingress_proxy import SESSION, ProxyUnderTest, ingress_proxy

pytestmark = pytest.mark.needs("root", "net", "haproxy")

OFFICE, STRANGER, CDN = "127.0.5.70", "127.0.5.128", "127.9.0.1"


@pytest.fixture(scope="module", params=["loopback", pytest.param("50ms", marks=pytest.mark.long)])
def proxy(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProxyUnderTest]:
    with ingress_proxy(tmp_path_factory.mktemp("proxy")) as proxy:
        proxy.serve(ROUTES[0])  # all rules arrive while HAProxy runs
        proxy.serve(*ROUTES, trusted_proxies=("127.9.0.0/16",))
        assert proxy.reconciler.warning == ""
        if request.param == "50ms":
            proxy.add_slow_link()
        yield proxy


def test_redirect_keeps_path_and_query(proxy: ProxyUnderTest) -> None:
    moved = proxy.get("www.test/a%20b?c=1")
    assert (moved.status, moved.headers["location"]) == (308, ["https://plain.test/a%20b?c=1"])


def test_ip_allowlist_of_a_route_admits_only_clients_from_the_listed_networks(proxy: ProxyUnderTest) -> None:
    sources = (OFFICE, "127.0.5.127", STRANGER, "127.0.5.63")
    assert [proxy.get("office.test/", source=source).status for source in sources] == [200, 200, 403, 403]


@pytest.mark.parametrize(
    ("source", "forwarded_for", "status"),
    [
        (STRANGER, OFFICE, 403),
        (CDN, OFFICE, 200),
        (CDN, f"{OFFICE}, {STRANGER}", 403),
        (CDN, f"{STRANGER}, {OFFICE}:4711, 127.9.0.2", 200),
        (CDN, f"{OFFICE}, nonsense", 403),
        (CDN, "2001:db8::1", 200),
        (CDN, "2001:db9::1", 403),
    ],
)
def test_x_forwarded_for_is_honored_only_from_a_trusted_proxy(
    proxy: ProxyUnderTest, source: str, forwarded_for: str, status: int
) -> None:
    assert proxy.get("office.test/", source=source, X_Forwarded_For=forwarded_for).status == status


def test_forwarded_headers_are_replaced_for_untrusted_clients_and_kept_for_trusted_proxies(proxy: ProxyUnderTest) -> None:
    forged = {"X_Forwarded_For": "192.0.2.1", "X_Forwarded_Host": "cdn.test", "X_Forwarded_Proto": "https"}
    more = {"Forwarded": "for=192.0.2.1", "X_Real_IP": "192.0.2.2", "X_Forwarded_User": "root", "X_Forwarded_Port": "1"}
    seen = proxy.get("plain.test/", "-H", "X_Forwarded_For: 192.0.2.1", source=STRANGER, **forged, **more).seen["headers"]
    assert {name: value for name, value in seen.items() if name.startswith(("x", "forwarded"))} == {
        "x-forwarded-for": STRANGER,
        "x-real-ip": STRANGER,
        "x-forwarded-host": "plain.test",
        "x-forwarded-port": "443",
        "x-forwarded-proto": "https",
    }
    assert proxy.get("http://plain.test/", source=STRANGER, **forged).status == 308
    seen = proxy.get("http://plain.test/", source=CDN, **forged).seen["headers"]
    names = ("x-forwarded-for", "x-real-ip", "x-forwarded-host", "x-forwarded-proto", "x-forwarded-port")
    assert [seen[name] for name in names] == [f"192.0.2.1, {CDN}", "192.0.2.1", "cdn.test", "https", "443"]


@pytest.mark.parametrize(
    ("login", "status"),
    [("ann:pä:ss", 200), ("bob:hashed", 200), ("eve:password", 200), ("ann:other", 401), ("bob:pä:ss", 401), ("ann:", 401)],
)
def test_basic_auth_accepts_only_the_password_that_the_user_has_on_this_route(
    proxy: ProxyUnderTest, login: str, status: int
) -> None:
    assert proxy.get("users.test/", "-u", login).status == status


def test_basic_auth_sends_a_challenge_and_does_not_forward_the_password_to_the_task(proxy: ProxyUnderTest) -> None:
    assert proxy.get("users.test/").headers["www-authenticate"] == ['Basic realm="users.test", charset="UTF-8"']
    assert "authorization" not in proxy.get("users.test/", "-u", "bob:hashed").seen["headers"]
    assert [proxy.get("users.test/", Authorization=text).status for text in ("Basic", "Basic =", "Basic a", "x")] == [401] * 4
    assert proxy.get("http://users.test/").status == 308, "no password is asked for without TLS"


def test_route_with_an_ip_allowlist_and_basic_auth_requires_both(proxy: ProxyUnderTest) -> None:
    attempts = ((OFFICE, "bob:hashed"), (OFFICE, "bob:x"), (STRANGER, "bob:hashed"))
    assert [proxy.get("both.test/", "-u", login, source=source).status for source, login in attempts] == [200, 401, 403]


SPELLINGS_OF_ADMIN = """
    /admin /admin/ /admin?x //admin /%61dmin /%2561dmin /./admin /x/../admin /x/%2e%2e/admin /%2fadmin /admin%2fx /admin;a=1
    /;/admin /ADMIN /\\admin /admin%00 /admin/../x /admin/health/.. /admin/health/%2E./x /admin/health;x /%61dmin/health;x
"""
AMBIGUOUS = "/x/..;/admin /x//../../admin /a%2fb/../admin /x/..%2fadmin /x\\..\\admin /x/%252e%252e/admin"


@pytest.mark.parametrize("protocol", ["--http1.1", "--http2"])
def test_no_alternative_encoding_of_a_path_bypasses_its_route_rule(proxy: ProxyUnderTest, protocol: str) -> None:
    expected = dict.fromkeys(SPELLINGS_OF_ADMIN.split(), 401) | dict.fromkeys(AMBIGUOUS.split(), 400)
    expected |= {"/metrics.json": 403, "//broken/x": 503}
    reached = len(proxy.task.requests)
    assert {path: proxy.get(f"app.test{path}", protocol).status for path in expected} == expected
    assert proxy.task.requests[reached:] == []


@pytest.mark.parametrize(
    ("url", "status"),
    [
        ("app.test/administrator", 200),
        ("app.test/admin/health", 200),
        ("app.test/A%20b//c;d", 200),
        ("closed.test/public/A%20b", 200),
        ("closed.test/public/../x", 401),
        ("closed.test/PUBLIC", 401),
        ("closed.test/ping", 200),
        ("closed.test/ping/x", 401),
        ("case.test/admin", 401),
        ("one.wild.test//admin", 401),
        ("one.wild.test/other", 200),
    ],
)
def test_route_rule_applies_to_its_own_paths_and_to_no_others(proxy: ProxyUnderTest, url: str, status: int) -> None:
    assert proxy.get(url).status == status


def test_task_receives_the_original_path(proxy: ProxyUnderTest) -> None:
    assert proxy.get("app.test//%61dmin/./x?a=%2f", "-u", "bob:hashed").seen["path"] == "//%61dmin/./x?a=%2f"


@pytest.mark.parametrize("host", ["app.test", "APP.Test", "app.test.", "app.test:443", "App.test.:443", "app.test:"])
def test_equivalent_forms_of_a_host_name_match_the_same_route_and_rules(proxy: ProxyUnderTest, host: str) -> None:
    assert [proxy.get(f"app.test{path}", "--http1.1", Host=host).status for path in ("/", "/admin")] == [200, 401]


def test_odd_request_lines_and_hosts_do_not_bypass_a_rule(proxy: ProxyUnderTest) -> None:
    for target in ("https://app.test/admin", "admin", "admin/x", "/admin#x", "https://app.test?/admin"):
        assert proxy.get("app.test/", "--http1.1", "--request-target", target).status in (400, 401), target
    assert proxy.get("closed.test/x", "--http1.1", Host="closed.test/public").status == 400
    assert proxy.get("plain.test/", Host="users.test").status == 401


def test_strip_path_removes_the_path_prefix_and_passes_it_in_x_forwarded_prefix(proxy: ProxyUnderTest) -> None:
    paths = {"/api/v1/x?y=1": "/x?y=1", "/api/v1": "/", "/%61pi//v1/%41": "/%41", "/api/v1x": "/api/v1x"}
    assert {path: proxy.get(f"app.test{path}").seen["path"] for path in paths} == paths
    assert proxy.get("app.test/api/v1/", X_Forwarded_Prefix="/evil").seen["headers"]["x-forwarded-prefix"] == "/api/v1"


def test_route_rules_set_or_remove_response_headers_and_leave_other_headers_unchanged(proxy: ProxyUnderTest) -> None:
    headers = proxy.get("headers.test/").headers
    assert headers["strict-transport-security"] == ["max-age=31536000"]
    assert (headers["x-content-type-options"], headers["x-frame-options"]) == (["nosniff"], ["DENY"])
    assert (headers["x-note"], "server" in headers) == (["a, b: %[src] c"], False)
    assert "strict-transport-security" not in proxy.get("plain.test/").headers


def test_only_a_route_with_compress_is_compressed(proxy: ProxyUnderTest) -> None:
    compressed, plain = (proxy.get(f"{host}/{'x' * 2000}", "--compressed") for host in ("gzip.test", "plain.test"))
    assert (compressed.headers["content-encoding"], compressed.seen["path"]) == (["gzip"], f"/{'x' * 2000}")
    assert "content-encoding" not in plain.headers


def test_route_timeout_returns_504_if_the_task_does_not_respond(proxy: ProxyUnderTest) -> None:
    assert [proxy.get(url).status for url in ("slow.test/sleep/30", "plain.test/sleep/0.3")] == [504, 200]


# No body over HTTP/2: if it arrives after the denial, HAProxy cancels the stream, and curl discards the denial.
@pytest.mark.parametrize("post", [("--http1.1", "-d", "x"), ("--http2", "-X", "POST")], ids=["http1.1", "http2"])
def test_forward_auth_relays_a_denial_and_drops_identity_headers_forged_by_the_client(proxy: ProxyUnderTest, post) -> None:
    refused = proxy.get("sso.test/a?b=1", *post, X_Forwarded_Uri="/public", Remote_User="root", source=CDN)
    assert (refused.status, refused.body, refused.headers["set-cookie"]) == (302, "Found", ["a=1", "b=2"])
    assert refused.headers["location"] == ["https://auth.test/?rd=https://sso.test/a?b=1&rm=POST"]
    passed = proxy.get("sso.test/", "-d", "x", "-H", "Remote_User: root", Cookie=SESSION, Remote_User="root", Remote_Groups="a")
    seen = {name: value for name, value in passed.seen["headers"].items() if name.startswith(("remote", "x-other"))}
    assert (seen, passed.headers["set-cookie"]) == ({"remote-user": "ann"}, ["refreshed=1"])


def test_forward_auth_gets_the_clients_token_and_does_not_overwrite_the_proxys_forwarded_headers(proxy: ProxyUnderTest) -> None:
    assert proxy.get("token.test/").headers["location"] == ["https://auth.test/?rd=https://token.test/&rm=GET"]
    seen = proxy.get("token.test/", source=STRANGER, Authorization=f"Bearer {SESSION}", X_Role="root").seen["headers"]
    names = ("authorization", "x-role", "x-other", "x-forwarded-for")
    assert [seen.get(name) for name in names] == [None, None, "private", STRANGER]


def test_client_cannot_spoof_the_proxys_headers_by_spelling_them_with_underscores(proxy: ProxyUnderTest) -> None:
    forged = [word for name in ("X-Web_User", "X_Real_IP", "X-Forwarded_For") for word in ("-H", f"{name}: forged")]
    seen = proxy.get("named.test/", "-u", "bob:hashed", *forged, source=CDN).seen["headers"]
    assert (seen["x-web-user"], "forged" in seen.values()) == ("bob", False)


def test_dot_dot_segments_cannot_escape_the_path_prefix_that_a_route_adds(proxy: ProxyUnderTest) -> None:
    assert [proxy.get(f"dav.test{path}").status for path in ("/../y", "/%2e%2e/y", "/..y")] == [400, 400, 200]


def test_forward_auth_sends_browsers_to_sign_in_and_fails_closed(proxy: ProxyUnderTest) -> None:
    assert proxy.get("oauth.test/a?b=1").headers["location"] == ["/oauth2/start?rd=https%3A%2F%2Foauth.test%2Fa%3Fb%3D1"]
    assert proxy.get("oauth.test/", Cookie=SESSION).status == 200
    assert proxy.get("sso-down.test/", Cookie=SESSION).status == 503


def test_rate_limit_applies_to_each_client(proxy: ProxyUnderTest) -> None:
    assert [proxy.get("limited.test/", source=one).status for one in (OFFICE, OFFICE, OFFICE, STRANGER)] == [200, 200, 429, 200]


def test_cors_answers_preflights_and_names_only_listed_origins(proxy: ProxyUnderTest) -> None:
    preflight = proxy.get("cors.test/", "-X", "OPTIONS", Origin="https://a.test", Access_Control_Request_Method="PUT").headers
    assert (preflight["access-control-allow-origin"], preflight["access-control-max-age"]) == (["https://a.test"], ["9"])
    assert "access-control-allow-origin" not in proxy.get("cors.test/", Origin="https://b.test").headers


def test_route_redirects_one_exact_path_and_adds_a_prefix_to_all_other_paths(proxy: ProxyUnderTest) -> None:
    assert (proxy.get("dav.test/cal").headers["location"], proxy.get("dav.test/a?b").seen["path"]) == (["/dav"], "/x/a?b")


@pytest.mark.parametrize("protocol", ["--http1.1", "--http2"])
def test_large_cookies_pass_in_both_directions(proxy: ProxyUnderTest, protocol: str) -> None:
    cookies = "; ".join(f"c{number}={'x' * 200}" for number in range(170))
    for host in ("plain.test", "sso.test"):
        assert proxy.get(f"{host}/", protocol, Cookie=f"{cookies}; {SESSION}").seen["headers"]["cookie"].startswith(cookies)
    assert len(proxy.get("plain.test/cookies", protocol).headers["set-cookie"]) == 8


def test_rule_of_a_wildcard_host_applies_only_if_the_exact_host_name_has_no_matching_route(proxy: ProxyUnderTest) -> None:
    assert [proxy.get(f"{name}.tenant.test/admin").status for name in ("any", "partial", "own")] == [401, 401, 200]
