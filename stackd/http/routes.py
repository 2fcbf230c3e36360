"""Routing of HTTP requests to handlers by method and path. Each listener has its own table."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from urllib.parse import unquote

from stackd.http.messages import HttpError, Request, Response, Takeover


@dataclass(frozen=True, slots=True)
class Route:
    """An HTTP route. In a `path` such as `/hooks/{name}`, a segment in braces matches any segment and is passed to the handler
    as a keyword argument. A GET route also serves HEAD.
    """

    method: str
    path: str
    handler: Callable[..., Awaitable[Response | Takeover]]

    def arguments(self, parts: list[str]) -> dict[str, str] | None:
        """Return the handler's arguments from the given path segments, or None if the path doesn't match."""
        own = self.path.split("/")
        if len(own) != len(parts):
            return None
        found: dict[str, str] = {}
        for mine, theirs in zip(own, parts, strict=True):
            if mine.startswith("{") and theirs:
                found[mine[1:-1]] = unquote(theirs)
            elif mine != theirs:
                return None
        return found


class Routes:
    """Request handler that dispatches to the first matching route. `not_found_message` is the body of 404 responses."""

    def __init__(self, *routes: Route, elsewhere: str = "path not found") -> None:
        self._routes = routes
        self._elsewhere = elsewhere

    async def __call__(self, request: Request) -> Response | Takeover:
        """Dispatch a request. Raises HttpError: 404, or 405 with the path's allowed methods."""
        method, parts = request.head.method, request.head.path.split("/")
        allowed: list[str] = []
        for route in self._routes:
            if (arguments := route.arguments(parts)) is None:
                continue
            answered = ("GET", "HEAD") if route.method == "GET" else (route.method,)
            if method in answered:
                return await route.handler(request, **arguments)
            allowed += answered
        if allowed:
            methods = ", ".join(allowed)
            raise HttpError(405, f"method not allowed; use {methods}", {"Allow": methods})
        raise HttpError(404, self._elsewhere)
