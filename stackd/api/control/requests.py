"""The RPC that finds the HTTP requests which the entry nodes have kept. It changes nothing, and writes no event."""

from __future__ import annotations

from typing import Literal

from stackd.api.rpc.method import Message, Unary, methods_in
from stackd.api.rpc.scope import CHECKED_BY_HANDLER
from stackd.api.views import View
from stackd.engine.state.values import UserRole

DEFAULT_REQUESTS = 200
MAX_REQUESTS = 5_000
"""The most requests in one response. Earlier ones are found with `until_ns`."""


class RequestSearch(Message, frozen=True, kw_only=True):
    """Request for the newest `limit` HTTP requests that pass all filters.

    - `names`: services, stacks or tasks, as for logs. Without any, all requests that the caller may see.
    - `since_ns`, `until_ns`: when the request arrived. 0 sets no bound.
    - `statuses`: inclusive ranges, of which one must match, such as `((500, 599),)`.
    - `slower_ns`: the least time until the answer began.
    - `checks_names`: refuse a name that neither the cluster nor a matching request has. It may also be that of a removed stack.
    """

    names: tuple[str, ...] = ()
    since_ns: int = 0
    until_ns: int = 0
    statuses: tuple[tuple[int, int], ...] = ()
    slower_ns: int = 0
    limit: int = DEFAULT_REQUESTS
    checks_names: bool = False


class RequestView(View, frozen=True, kw_only=True):
    """An HTTP request that arrived `at` the entry node `node`. Control characters in its texts are escaped.

    - `stack`, `service`, `route`: empty if no service's route matched. Only admins get such requests.
    - `task`, `task_id`, `release`: the task that answered or failed to, and the number of the stack's release that it ran.
    - `path`: None for viewers, because a path can contain a token. It never has a query string.
    - `client`: the address for admins, and its network for others.
    - `status`: None if the visitor left before any answer.
    - `wait_ms`: the time until the answer began, or the visitor left. `total_ms` includes the answer's body.
    - `reason`: why the proxy gave up, in words, or "" if it passed on the task's whole answer.
    """

    at: str
    node: str
    stack: str
    service: str
    route: str
    task: str
    task_id: str
    release: int | None
    method: str
    host: str
    path: str | None
    client: str
    status: int | None
    wait_ms: int
    total_ms: int
    sent_bytes: int
    reason: str


class RequestGap(View, frozen=True, kw_only=True):
    """A time for which a node lacks requests that may match. `message` says so in a sentence, with the cause.

    `stack` is None if they may be of any stack, `since` if all earlier ones are gone, and `count` if their number is unknown.
    """

    node: str
    stack: str | None
    since: str | None
    until: str
    count: int | None
    message: str


class UnreadNode(View, frozen=True, kw_only=True):
    """An entry node whose requests are missing, because it is down or too old."""

    node: str
    reason: str


class FoundRequests(Message, frozen=True, kw_only=True):
    """The requests of all entry nodes, oldest first. With `has_more`, earlier ones match too. `keeps` says which requests
    the nodes keep now.
    """

    items: tuple[RequestView, ...] = ()
    has_more: bool = False
    gaps: tuple[RequestGap, ...] = ()
    unread_nodes: tuple[UnreadNode, ...] = ()
    keeps: Literal["none", "failed_and_slow", "all"] = "failed_and_slow"


REQUESTS = Unary("Control.Requests", RequestSearch, FoundRequests, needs=UserRole.VIEWER, scope=CHECKED_BY_HANDLER)

REQUEST_METHODS = methods_in(globals())
