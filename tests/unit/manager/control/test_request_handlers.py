"""The leader merges the nodes' kept requests, and shows each caller only what the role allows."""

from __future__ import annotations

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest

from stackd.api.agent.requests import KeptRequestsReport, KeptRequestsRequest
from stackd.api.control.requests import FoundRequests, RequestSearch
from stackd.api.rpc.method import Caller
from stackd.base.errors import StackdError, Unavailable
from stackd.base.levels import FEATURE_LEVEL
from stackd.base.time import SECOND
from stackd.engine.admit.inputs import IngressChanges, RaiseLevel, UpdateCluster, UpdateNode
from stackd.engine.state.values import Principal, PrincipalKind, UserRole
from stackd.engine.state.values.user_limits import StackLimit
from stackd.ingress.requests.records import Gap, GapCause, NodeRequests
from stackd.manager.control.request_handlers import RequestHandlers
from stackd.manager.dispatcher.queries import NodeQueries
from stackd.manager.views.routes.requests import merge_requests
from tests.support.builders.engine import TEST_USER
from tests.support.builders.kept_requests import a_request
from tests.support.builders.live_manager import NODE, LiveManager
from tests.support.simulator.loop import run

ANN = Principal(kind=PrincipalKind.CERTIFICATE, name="ann")
ADMIN = Caller(principal=ANN)
DEPLOYER = Caller(principal=ANN, role=UserRole.DEPLOYER, limit=StackLimit(stacks=("shop",)))
VIEWER = Caller(principal=ANN, role=UserRole.VIEWER)


@pytest.mark.parametrize(
    ("caller", "client", "shown"),
    [
        (ADMIN, "203.0.113.9", ("/reset/token", "203.0.113.9")),
        (DEPLOYER, "203.0.113.9", ("/reset/token", "203.0.113.0/24")),
        (VIEWER, "2001:db8:1:2::9", (None, "2001:db8:1::/48")),
        (VIEWER, "::ffff:203.0.113.9", (None, "203.0.113.0/24")),
        (VIEWER, "203.0.113.9:4711", (None, "")),
    ],
)
def test_role_decides_on_path_and_address(caller: Caller, client: str, shown: tuple[str | None, str]) -> None:
    (item,) = merge_requests([("a", NodeRequests(requests=(a_request(SECOND, client=client),)))], 5, caller).items
    assert (item.path, item.client) == shown


def test_newest_requests_of_all_nodes_come_with_the_gaps_among_them() -> None:
    early = Gap(cause=GapCause.TOO_MANY, stack="shop", service="shop_web", since=SECOND, until=SECOND, count=1200)
    late = Gap(cause=GapCause.UNREAD, stack=None, service=None, since=SECOND, until=4 * SECOND, count=7)
    found = [
        ("a", NodeRequests(requests=(a_request(SECOND), a_request(3 * SECOND)), gaps=(early, late))),
        ("b", NodeRequests(requests=(a_request(2 * SECOND),))),
    ]

    merged = merge_requests(found, 2, DEPLOYER)
    assert ([item.node for item in merged.items], merged.has_more) == (["b", "a"], True)
    assert [gap.count for gap in merged.gaps] == [None], "the count includes other stacks' requests"
    assert merge_requests(found, 3, ADMIN).gaps[0].message == (
        "a lacks 1,200 requests of shop_web from 1970-01-01 00:00:01 UTC to 1970-01-01 00:00:01 UTC: "
        "it keeps 300 a minute for each service and status"
    )


def ask(session_of: Callable[[Any], Any], request: RequestSearch, caller: Caller = ADMIN, **settings: Any) -> FoundRequests:
    async def main() -> FoundRequests:
        async with LiveManager().running() as live:
            await live.writer.execute(RaiseLevel(level=FEATURE_LEVEL))
            await live.writer.execute(UpdateNode(principal=TEST_USER, id=NODE, labels=(("stackd.entry", "on"),)))
            await live.writer.execute(UpdateCluster(principal=TEST_USER, ingress=IngressChanges(**settings)))
            try:
                return await RequestHandlers(lambda: live.view, session_of).requests(request, caller)
            except StackdError as error:
                failure = error
        raise failure

    return run(main())


def node_with(found: NodeRequests, asked: list[KeptRequestsRequest]) -> Callable[[Any], Any]:
    def answer(request: Any) -> None:
        asked.append(request)
        queries.on_message(KeptRequestsReport(request=request.request, found=found))

    queries = NodeQueries(answer, lambda: ("keeps-requests",))
    return lambda _node: SimpleNamespace(queries=queries)


def disconnected(_node: object) -> Any:
    raise Unavailable("manager.node.silent", "the node is not connected")


def test_entry_node_that_is_down_or_too_old_is_named() -> None:
    old = SimpleNamespace(queries=NodeQueries(pytest.fail, tuple))

    assert [node.reason for node in ask(disconnected, RequestSearch()).unread_nodes] == ["it does not respond"]
    assert "older than 2.1" in ask(lambda _node: old, RequestSearch()).unread_nodes[0].reason
    assert ask(disconnected, RequestSearch(), keep_requests=False) == FoundRequests(keeps="none")


def test_nodes_get_the_callers_limits() -> None:
    asked: list[KeptRequestsRequest] = []
    for caller in (ADMIN, VIEWER, DEPLOYER):
        ask(node_with(NodeRequests(), asked), RequestSearch(), caller)

    limits = [(request.wanted.allowed_stacks, request.wanted.with_unrouted) for request in asked]
    assert limits == [(None, True), (None, False), (("shop",), False)]


def test_removed_stack_is_found_and_an_unknown_name_is_an_error() -> None:
    node = node_with(NodeRequests(requests=(a_request(SECOND),)), [])

    assert len(ask(node, RequestSearch(names=("shop",), checks_names=True)).items) == 1
    assert len(ask(node, RequestSearch(names=("shop", "quiet"))).items) == 1
    with pytest.raises(StackdError) as raised:
        ask(node, RequestSearch(names=("shop", "typo"), checks_names=True))
    assert raised.value.code == "service.unknown"
