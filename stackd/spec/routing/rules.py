"""The rules that the ingress proxy applies to the requests of a route, whichever syntax they were written in."""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from stackd.base.errors import StackdError
from stackd.base.records import Pairs, Record
from stackd.base.time import Duration
from stackd.spec.stack import ForwardAuth, Route

HSTS = "Strict-Transport-Security"

SECURITY_HEADERS: Pairs = (
    ("Referrer-Policy", "strict-origin-when-cross-origin"),
    ("X-Content-Type-Options", "nosniff"),
    ("X-Frame-Options", "SAMEORIGIN"),
)
"""The response headers of `security_headers: true`."""

_ONE_YEAR_HSTS = (HSTS, "max-age=31536000")


class Redirect(Record):
    """A redirect of all requests, or only of those for exactly `path`.

    A `location` that starts with `//` keeps the request's scheme and port. `keeps_path` appends the request's path and query.
    """

    location: str
    status: int = 308
    keeps_path: bool = True
    path: str = ""


class BasicAuth(Record):
    """HTTP basic authentication. `logins` are (user, password hash) pairs; the manager adds those in the secret `secret`.

    `user_header` is the request header in which the task receives the user's name.
    """

    secret: str = ""
    logins: Pairs = ()
    user_header: str = ""
    keeps_authorization: bool = False


class RateLimit(Record):
    """A token bucket for each client address."""

    per_second: float
    burst: int


class Cors(Record):
    """Cross-origin resource sharing for `origins` (or `*`). `headers` go on responses and `preflight_headers` on preflights."""

    origins: tuple[str, ...]
    headers: Pairs = ()
    preflight_headers: Pairs = ()


class Rules(Record):
    """The rules that the ingress proxy applies to the requests of one route.

    - `allow`: lists of networks. The client must be in each list.
    - `headers`, `request_headers`: set on the response and the request. An empty value removes the header.
    - `default_headers`: set on the response unless the task has set them.
    - `timeout_ns`: how long the task may be silent, or 0 for the default.
    """

    allow: tuple[tuple[str, ...], ...] = ()
    rate_limit: RateLimit | None = None
    redirects: tuple[Redirect, ...] = ()
    cors: Cors | None = None
    basic_auth: BasicAuth | None = None
    forward_auth: ForwardAuth | None = None
    strip_prefixes: tuple[str, ...] = ()
    add_prefix: str = ""
    request_headers: Pairs = ()
    headers: Pairs = ()
    default_headers: Pairs = ()
    compress: bool = False
    timeout_ns: Duration = Duration(0)

    @property
    def access(self) -> Rules:
        """Return only the route's access control rules, such as IP allowlists and authentication."""
        return Rules(allow=self.allow, basic_auth=self.basic_auth, forward_auth=self.forward_auth)

    @property
    def restricts_access(self) -> bool:
        return bool(self.allow or self.basic_auth or self.forward_auth)

    @property
    def redirects_everything(self) -> bool:
        """Return True if the route redirects all requests, so that none reaches a task."""
        return any(not redirect.path for redirect in self.redirects)

    @property
    def names(self) -> tuple[str, ...]:
        """Return the names of the rules that are in use, for display."""
        used = (_NAMES.get(name, name) for name in self.__struct_fields__ if getattr(self, name))
        return tuple(dict.fromkeys(used))


NO_RULES = Rules()

_NAMES = {
    "redirects": "redirect",
    "basic_auth": "users",
    "strip_prefixes": "strip_path",
    "default_headers": "headers",
    "timeout_ns": "timeout",
}


def rules_of(route: Route) -> Rules:
    """Return the rules that a route in a stack file sets with its own keys."""
    target = route.redirect if "://" in route.redirect else f"//{route.redirect}"
    return Rules(
        allow=(route.allow,) if route.allow else (),
        redirects=(Redirect(location=target),) if route.redirect else (),
        basic_auth=BasicAuth(secret=route.users) if route.users else None,
        forward_auth=route.forward_auth,
        strip_prefixes=(route.path,) if route.strip_path and route.path != "/" else (),
        headers=((_ONE_YEAR_HSTS,) if route.hsts else ()) + route.headers,
        default_headers=SECURITY_HEADERS if route.security_headers else (),
        compress=route.compress,
        timeout_ns=route.timeout_ns,
    )


def combine(parts: Iterable[Rules]) -> Rules:
    """Merge several sets of HTTP route rules into one.

    Raises StackdError if two of them set basic authentication, or two set forward authentication.
    """
    combined = NO_RULES
    for part in parts:
        changes = {}
        for name in part.__struct_fields__:
            before, value = getattr(combined, name), getattr(part, name)
            if not value or value == before:
                continue
            if before and name in ("basic_auth", "forward_auth"):
                raise StackdError("spec.route.bad", f"the route has {_NAMES.get(name, name)} twice", hint="remove one of them")
            changes[name] = before + value if isinstance(value, tuple) else value
        combined = msgspec.structs.replace(combined, **changes)
    return combined
