"""The Control service method that lists the addresses at which services can be reached."""

from __future__ import annotations

from stackd.api.rpc.method import Message, Unary, methods_in
from stackd.api.rpc.scope import FILTERED
from stackd.api.views import View
from stackd.engine.state.values import UserRole


class UrlsRequest(Message, frozen=True, kw_only=True):
    """Request for the URLs of the services in `stacks`."""

    stacks: tuple[str, ...]


NOT_LISTENING_YET = "not-listening-yet"


class UrlView(View, frozen=True, kw_only=True):
    """The URL of a route or a published port. `message` says why it isn't `served`, or why it lacks HTTPS."""

    service: str
    stack: str
    url: str
    served: bool = True
    message: str = ""
    is_loading: bool = False
    """True while its service has just started, and has yet to answer the request of `x-stackd.ready`."""
    kind: str = ""
    """NOT_LISTENING_YET if `message` only says that its program is still starting."""


class Urls(Message, frozen=True, kw_only=True):
    """URLs, beginning with those of the most recently changed services."""

    items: tuple[UrlView, ...] = ()


URLS = Unary("Control.Urls", UrlsRequest, Urls, needs=UserRole.VIEWER, scope=FILTERED)

URL_METHODS = methods_in(globals())
