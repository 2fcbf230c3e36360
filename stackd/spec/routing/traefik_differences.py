"""Finds where stackd, which applies a route's rules in a fixed order, treats a request differently from Traefik."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import combinations

from stackd.spec.routing.router import Middleware, PathMatch, Router, Unsupported


def unenforced_rule(router: Router, middlewares: Sequence[Middleware], *, has_trusted_proxies: bool) -> Unsupported | None:
    """Return a setting with which Traefik refuses requests that stackd would serve, or None."""
    for one in middlewares:
        if one.unenforced is not None:
            return one.unenforced
        if one.allowed_hosts and router.route.host not in one.allowed_hosts:
            return Unsupported(f"allowedhosts doesn't list {router.route.host}", "add the host name, or remove the option")
        if one.reads_forwarded_for and not has_trusted_proxies:
            hint = "run `stackd cluster update --trusted-proxy-add CIDR`, or remove ipstrategy"
            return Unsupported("ipstrategy expects a proxy in front of the cluster, but none is trusted", hint)
    if router.has_backend or any(one.redirects_to_https or one.regex_redirect for one in middlewares):
        return None
    return Unsupported(f"{router.label} sends its requests to noop@internal", "give the router a redirect, or a service")


def differences(router: Router, middlewares: Sequence[Middleware]) -> Iterator[Unsupported]:
    """Yield a warning for each way in which a router's requests are served differently."""
    if any(_is_reordered(*pair) for pair in combinations(middlewares, 2)):
        hint = "use each type once, in the order ratelimit, redirect, authentication, stripprefix, addprefix, request headers"
        yield Unsupported(f"the middlewares of {router.label} are applied in stackd's order", hint)
    for prefix in (prefix for one in middlewares for prefix in one.rules.strip_prefixes):
        tests = (one for one in router.paths if not one.is_negated)
        if not any(
            one.text.startswith(f"{prefix}/") or (one.text == prefix and one.match is not PathMatch.TEXT) for one in tests
        ):
            message = f"{router.label} strips {prefix} only as a whole segment, and so not from {prefix}x"
            yield Unsupported(message, f"match with PathPrefix(`{prefix}/`) || Path(`{prefix}`)")


def _is_reordered(first: Middleware, second: Middleware) -> bool:
    """Return True if the effect of two middlewares depends on `first` being applied before `second`."""
    before, after = first.rules, second.rules
    changes_path = before.strip_prefixes or before.add_prefix
    return bool(
        (changes_path and (after.strip_prefixes or after.forward_auth or second.regex_redirect))
        or (before.add_prefix and after.add_prefix)
        or (before.rate_limit and after.rate_limit)
        or (before.request_headers and after.forward_auth)
        or ((before.basic_auth or before.forward_auth) and (second.regex_redirect or after.cors))
        or (first.regex_redirect and after.allow)
    )
