"""Validation of an HTTP route, whether it came from a stack file or through the API."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from stackd.base.errors import StackdError
from stackd.base.time import DAY, SECOND
from stackd.spec.routing import values
from stackd.spec.stack import TLS_OFF, Route

MAX_TIMEOUT_NS = 7 * DAY


def route_errors(route: Route) -> Iterator[StackdError]:
    """Yield an error for each invalid value and each contradiction in a route."""
    auth = route.forward_auth
    checks: list[tuple[Callable[[str], object], tuple[str, ...]]] = [
        (values.host_name, (route.host,)),
        (values.path_prefix, (route.path,)),
        (values.redirect_target, (route.redirect,) if route.redirect else ()),
        (values.network, route.allow),
        (values.reference, (*route.middlewares, *filter(None, [route.users]))),
        (values.header_name, (*(name for name, _ in route.headers), *(auth.headers if auth else ()))),
        (values.header_value, tuple(value for _, value in route.headers)),
        (values.url, (auth.url,) if auth else ()),
        (values.location, (auth.sign_in,) if auth and auth.sign_in else ()),
    ]
    for parse, texts in checks:
        for text in texts:
            try:
                parse(text)
            except StackdError as error:
                yield error
    if not route.port and not route.redirect:
        yield StackdError("spec.value.range", "routes.port must be between 1 and 65535, not 0")
    yield from (error for _, error in contradictions(route))


def contradictions(route: Route) -> Iterator[tuple[str, StackdError]]:
    """Yield an error for each setting of an HTTP route that conflicts with another or is out of range, with its key in the
    stack file.
    """
    if route.users and route.tls == TLS_OFF:
        yield "users", _error("`users` with `tls: off` would send passwords unencrypted", "remove `tls: off`")
    if route.redirect and route.redirect == route.host:
        yield "redirect", _error("the route redirects to itself", "name another host")
    if route.strip_path and route.path == "/":
        yield "strip_path", _error("`strip_path` needs a path to strip", "add `path: /PREFIX`, or remove `strip_path`")
    if route.timeout_ns and not SECOND <= route.timeout_ns <= MAX_TIMEOUT_NS:
        yield "timeout", _error("`timeout` must be between 1s and 168h", "use a duration such as 30m")


def _error(message: str, hint: str) -> StackdError:
    return StackdError("spec.route.bad", message, hint=hint)
