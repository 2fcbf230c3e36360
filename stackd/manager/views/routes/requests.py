"""Views of the requests that entry nodes have kept, with only what the caller may see. Pure."""

from __future__ import annotations

import ipaddress
from collections.abc import Sequence

from stackd.api.control.requests import FoundRequests, RequestGap, RequestView
from stackd.api.rpc.method import Caller
from stackd.api.views.base import rfc3339
from stackd.base.formatting import format_time
from stackd.engine.state.values import UserRole
from stackd.ingress.requests.records import PER_MINUTE, Gap, GapCause, KeptRequest, NodeRequests

_PREFIX_BITS = {4: 24, 6: 48}
"""The part of a visitor's address that others than admins see, by IP version."""

_CAUSES = {
    GapCause.TOO_MANY: f"it keeps {PER_MINUTE} a minute for each service and status",
    GapCause.NO_ROOM: "newer ones needed their room",
    GapCause.UNWRITTEN: "it could not write to its disk",
    GapCause.UNREAD: "its daemon was stopped or too busy",
}


def merge_requests(found: Sequence[tuple[str, NodeRequests]], limit: int, caller: Caller) -> FoundRequests:
    """Return the newest `limit` requests of the nodes, which `found` has with their names, and the gaps among them."""
    merged = [(node, request) for node, of_node in found for request in of_node.requests]
    merged.sort(key=lambda pair: pair[1].at)
    shown = merged[max(0, len(merged) - limit) :]
    has_more = len(shown) < len(merged) or any(of_node.has_more for _, of_node in found)
    begin = shown[0][1].at if shown and has_more else 0
    gaps = [(node, gap) for node, of_node in found for gap in of_node.gaps if gap.until >= begin]
    return FoundRequests(
        items=tuple(_request_view(node, request, caller) for node, request in shown),
        has_more=has_more,
        gaps=tuple(_gap_view(node, gap, caller) for node, gap in gaps),
    )


def _request_view(node: str, request: KeptRequest, caller: Caller) -> RequestView:
    return RequestView(
        at=rfc3339(request.at) or "",
        node=node,
        stack=request.stack,
        service=request.service,
        route=request.route,
        task=request.task,
        task_id=request.task_id,
        release=request.release or None,
        method=request.method,
        host=request.host,
        path=request.path if caller.sees_values else None,
        client=request.client if caller.role is UserRole.ADMIN else _network_of(request.client),
        status=request.status or None,
        wait_ms=request.wait_ms,
        total_ms=request.total_ms,
        sent_bytes=request.sent_bytes,
        reason=request.reason,
    )


def _network_of(client: str) -> str:
    """Return the network around an address, or "" for any other text, which a trusted proxy may have passed on."""
    try:
        address = ipaddress.ip_address(client.partition("%")[0])
    except ValueError:
        return ""
    if isinstance(address, ipaddress.IPv6Address) and address.ipv4_mapped is not None:
        address = address.ipv4_mapped
    return str(ipaddress.ip_network((address, _PREFIX_BITS[address.version]), strict=False))


def _gap_view(node: str, gap: Gap, caller: Caller) -> RequestGap:
    count = gap.count
    if gap.stack is None and caller.limit is not None:  # it counts other stacks' requests too
        count = 0
    requests = "requests" if not count else "1 request" if count == 1 else f"{count:,} requests"
    owner = f" of {name}" if (name := gap.service or gap.stack) else ""
    when = f"from {format_time(gap.since)} to" if gap.since else "up to"
    verb = "may lack" if gap.stack is None else "lacks"
    return RequestGap(
        node=node,
        stack=gap.stack,
        since=rfc3339(gap.since),
        until=rfc3339(gap.until) or "",
        count=count or None,
        message=f"{node} {verb} {requests}{owner} {when} {format_time(gap.until)}: {_CAUSES[gap.cause]}",
    )
