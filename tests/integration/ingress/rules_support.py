"""Helpers that `test_rules.py` shares with other tests."""

from __future__ import annotations

import bcrypt

from stackd.base.time import SECOND, Duration
from stackd.ingress.desired_state import AuthService
from stackd.ingress.passwords import hash_for_proxy
from stackd.spec.routing.router import PathMatch
from stackd.spec.routing.rules import BasicAuth, Cors, RateLimit, Redirect, Rules, rules_of
from stackd.spec.stack import ForwardAuth, Route
from tests.support.servers.ingress_proxy import AUTH_PORT, TASK, a_route

LOGINS = (
    ("ann", hash_for_proxy("pä:ss", "salt")),
    ("bob", bcrypt.hashpw(b"hashed", bcrypt.gensalt(4)).decode()),
    ("eve", "$apr1$abcdefgh$FBwExRW4dCc8aL.OvjpIE1"),
)
USERS = Rules(basic_auth=BasicAuth(logins=LOGINS))
ALLOW = Rules(allow=(("127.0.5.64/26", "2001:db8::/32"),))
AUTH = AuthService(service="auth", port=AUTH_PORT, servers=(TASK,))
AUTHELIA = Rules(
    forward_auth=ForwardAuth(url="http://auth:9001/api/authz/forward-auth", headers=("Remote-User", "Remote-Groups"))
)


def keys(**fields: object) -> Rules:
    return rules_of(Route(host="any.test", port=1, **fields))


ROUTES = (
    a_route("plain.test"),
    a_route("www.test", keys(redirect="plain.test"), port=0),
    a_route("office.test", ALLOW),
    a_route("users.test", USERS),
    a_route("other-users.test", Rules(basic_auth=BasicAuth(logins=(("ann", hash_for_proxy("other", "salt")),)))),
    a_route("both.test", Rules(allow=ALLOW.allow, basic_auth=USERS.basic_auth)),
    a_route("app.test"),
    a_route("app.test/admin", USERS),
    a_route("app.test/admin/health"),
    a_route("app.test/api/v1", keys(path="/api/v1", strip_path=True)),
    a_route("app.test/broken", status=503),
    a_route("app.test/metrics", ALLOW, match=PathMatch.TEXT),
    a_route("closed.test", USERS),
    a_route("closed.test/public"),
    a_route("closed.test/ping", match=PathMatch.EXACT),
    a_route("case.test"),
    a_route("case.test/Admin", USERS),
    a_route("*.wild.test"),
    a_route("one.wild.test/admin", USERS),
    a_route("*.tenant.test/admin", USERS),
    a_route("own.tenant.test"),
    a_route("partial.tenant.test/api"),
    a_route("headers.test", keys(hsts=True, security_headers=True, headers=(("Server", ""), ("X-Note", "a, b: %[src] c")))),
    a_route("gzip.test", keys(compress=True)),
    a_route("slow.test", keys(timeout_ns=Duration(SECOND // 5))),
    a_route("sso.test", AUTHELIA, auth=AUTH),
    a_route("oauth.test", keys(forward_auth=ForwardAuth(url="http://auth/oauth2/auth", sign_in="/oauth2/start")), auth=AUTH),
    a_route("token.test", keys(forward_auth=ForwardAuth(url="http://auth/", headers=("Authorization", "X-*"))), auth=AUTH),
    a_route("named.test", Rules(basic_auth=BasicAuth(logins=LOGINS, user_header="X-Web-User"))),
    a_route("sso-down.test", AUTHELIA, auth=AuthService(service="gone", port=AUTH_PORT)),
    a_route("limited.test", Rules(rate_limit=RateLimit(per_second=0.001, burst=2))),
    a_route("cors.test", Rules(cors=Cors(origins=("https://a.test",), preflight_headers=(("Access-Control-Max-Age", "9"),)))),
    a_route(
        "dav.test", Rules(add_prefix="/x", redirects=(Redirect(location="/dav", status=301, keeps_path=False, path="/cal"),))
    ),
)
