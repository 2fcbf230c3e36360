"""Routing of HTTP requests to handlers by method and path. Each listener has its own table."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from urllib.parse import unquote

from stackd.http.messages import Hijack, HttpError, Request, Response


@dataclass(frozen=True, slots=True)
class Route:
    """An HTTP route. In a `path` such as `/hooks/{name}`, a segment in braces matches any segment and is passed to the handler
    as a keyword argument. A GET route also serves HEAD.
    """

    method: str
    path: str
    handler: Callable[..., Awaitable[Response | Hijack]]

    def match(self, parts: list[str]) -> dict[str, str] | None:
        """Match the segments of a request path against this route's pattern. Return the values of placeholders such as
        `{name}`, or None if the path doesn't match.
        """
        pattern = self.path.split("/")
        if len(pattern) != len(parts):
            return None
        found: dict[str, str] = {}
        for expected, actual in zip(pattern, parts, strict=True):
            if expected.startswith("{") and actual:
                found[expected[1:-1]] = unquote(actual)
            elif expected != actual:
                return None
        return found


class Routes:
    """Request handler that dispatches to the first matching route. `not_found_message` is the body of 404 responses."""

    def __init__(self, *routes: Route, not_found_message: str = "path not found") -> None:
        self._routes = routes
        self._not_found_message = not_found_message

    async def __call__(self, request: Request) -> Response | Hijack:
        """Dispatch an HTTP request to its route's handler. Raises HttpError: 404, or 405 with the path's allowed methods."""
        method, parts = request.head.method, request.head.path.split("/")
        allowed: list[str] = []
        for route in self._routes:
            if (arguments := route.match(parts)) is None:
                continue
            route_methods = ("GET", "HEAD") if route.method == "GET" else (route.method,)
            if method in route_methods:
                return await route.handler(request, **arguments)
            allowed += route_methods
        if allowed:
            methods = ", ".join(allowed)
            raise HttpError(405, f"method not allowed; use {methods}", {"Allow": methods})
        raise HttpError(404, self._not_found_message)
