"""Handler that collects the HTTP requests which the entry nodes have kept."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable

from msgspec.structs import replace

from stackd.api.agent.messages import KEPT_REQUESTS
from stackd.api.agent.requests import KeptRequestsReport, KeptRequestsRequest
from stackd.api.control.requests import MAX_REQUESTS, REQUESTS, FoundRequests, RequestSearch, UnreadNode
from stackd.api.rpc.method import Caller
from stackd.api.rpc.router import handles
from stackd.base.errors import Refused, StackdError
from stackd.base.time import Instant
from stackd.engine.state.model import Node
from stackd.engine.state.routes.lookups import ingress_ports
from stackd.engine.state.values import IngressSettings, UserRole
from stackd.engine.state.view import View
from stackd.ingress.requests.records import NodeRequests, RequestFilter, Selector
from stackd.manager.auth.scope_check import outside_limit
from stackd.manager.control.log_targets import present_target, unknown_target
from stackd.manager.core.lookup import PREFIX_LENGTH, node_name
from stackd.manager.dispatcher.session import SessionLookup
from stackd.manager.views.routes.requests import merge_requests

MAX_FILTERS = 100
"""The most names, and the most ranges of statuses. A node compares each request with all of them."""

TIMEOUT_SECONDS = 20.0
"""The time for a node to read all its files."""


class RequestHandlers:
    """RPC handler for kept requests."""

    def __init__(self, view: Callable[[], View], session_of: SessionLookup) -> None:
        self._view = view
        self._session_of = session_of

    @handles(REQUESTS)
    async def requests(self, request: RequestSearch, caller: Caller) -> FoundRequests:
        view = self._view()
        wanted = _filter(view, request, caller)
        settings = view.cluster.ingress if view.cluster is not None else IngressSettings()
        if not settings.keep_requests:
            return FoundRequests(keeps="none")
        absent = [name for name in request.names if request.checks_names and present_target(view, name) is None]
        nodes = sorted(view.nodes.values(), key=lambda node: node_name(view, node.id))  # a former entry node has requests too
        names = [node_name(view, node.id) for node in nodes]
        reports = await asyncio.gather(*(self._ask(node, wanted) for node in nodes))
        unread = tuple(
            UnreadNode(node=name, reason=report.error)
            for name, node, report in zip(names, nodes, reports, strict=True)
            if report.error and ingress_ports(node) is not None
        )
        found = [report.found for report in reports]
        for name in absent:
            if not _may_have(found, name):
                may_read = caller.limit.covers if caller.limit is not None else lambda _stack: True
                raise unknown_target(self._view(), name, [node.node for node in unread], may_read)
        merged = merge_requests(list(zip(names, found, strict=True)), request.limit, caller)
        return replace(merged, unread_nodes=unread, keeps="all" if settings.access_log else "failed_and_slow")

    async def _ask(self, node: Node, wanted: RequestFilter) -> KeptRequestsReport:
        try:
            queries = self._session_of(node.id).queries
            if not queries.supports(KEPT_REQUESTS):
                return KeptRequestsReport(error="its stackd is older than 2.1, or it cannot run the proxy")
            return await queries.ask(KEPT_REQUESTS, KeptRequestsRequest(wanted=wanted), TIMEOUT_SECONDS)
        except StackdError:
            return KeptRequestsReport(error="it does not respond")


def _filter(view: View, request: RequestSearch, caller: Caller) -> RequestFilter:
    """Return the filter for the nodes. Raises Refused."""
    if not 0 <= request.limit <= MAX_REQUESTS:
        raise Refused("manager.requests.too_many", f"cannot show {request.limit} requests: the most at once is {MAX_REQUESTS}")
    if max(len(request.names), len(request.statuses)) > MAX_FILTERS:
        raise Refused("manager.requests.too_many", f"cannot search requests by more than {MAX_FILTERS} names or statuses")
    return RequestFilter(
        limit=request.limit,
        selectors=tuple(selector for name in request.names for selector in _selectors(view, name, caller)),
        allowed_stacks=caller.limit.stacks if caller.limit is not None else None,
        with_unrouted=caller.role is UserRole.ADMIN,
        since=Instant(request.since_ns),
        until=Instant(request.until_ns),
        statuses=request.statuses,
        slower_ns=request.slower_ns,
    )


def _selectors(view: View, name: str, caller: Caller) -> list[Selector]:
    """Return what a name stands for. One that the cluster doesn't know may be that of a removed stack, service or task."""
    target = present_target(view, name)
    if target is None:
        by_id = [Selector(task=name)] if len(name) >= PREFIX_LENGTH else []
        return [Selector(stack=name), Selector(service=name), *by_id]
    known = target.selector
    if caller.limit is not None and not caller.limit.covers(known.stack):
        raise outside_limit(caller.principal.name, caller.limit, f'read the requests of "{name}"')
    return [Selector(stack=known.stack, service=known.service or None, task=known.task or None)]


def _may_have(found: Iterable[NodeRequests], name: str) -> bool:
    """Return True if the nodes know something of this name, or have more requests than they have sent."""
    return any(
        of_node.has_more
        or any(name in (one.stack, one.service) or one.task_id.startswith(name) for one in of_node.requests)
        or any(name in (gap.stack, gap.service) for gap in of_node.gaps)
        for of_node in found
    )
