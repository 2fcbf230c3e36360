"""Tests that the `docker swarm` endpoints make the same RPC calls as `stackd cluster`."""

from __future__ import annotations

import asyncio
from typing import Any

import msgspec
import pytest

from stackd.api.cluster import (
    JOIN_TOKEN,
    ROTATE_TOKEN,
    SET_AUTOLOCK,
    AutolockRequest,
    JoinTokenRequest,
    JoinTokenResponse,
    UnlockKeyResponse,
)
from stackd.api.control.cluster_settings import UPDATE_CLUSTER, ClusterRequest
from stackd.api.node import (
    INIT_CLUSTER,
    JOIN_CLUSTER,
    LEAVE_CLUSTER,
    LOCAL_NODE,
    InitRequest,
    JoinClusterRequest,
    LeaveClusterRequest,
    LocalNodeView,
)
from stackd.api.rpc.method import Caller, Empty
from stackd.api.rpc.router import RpcRouter, handlers_of, handles
from stackd.api.views import ClusterView
from stackd.base.errors import Refused, Unavailable
from stackd.daemon.docker_api.swarm import NO_TOKEN, SwarmHandlers
from stackd.docker_api.request import DockerApiRequest
from stackd.docker_api.swarm import DEFAULT_SPEC
from stackd.http.messages import HttpError
from tests.support.builders.live_manager import ANN
from tests.support.fakes.control_service import some_settings

HERE = LocalNodeView(node_id="n1", cluster="c1", state="manager")
SHOWN = {"Version": {"Index": 7}, "Spec": DEFAULT_SPEC}


class StubHandlers:
    """Stub Node and Cluster handlers that record their requests. `refusal` is the error for join, leave and token calls."""

    def __init__(self, refusal: Exception | None = None) -> None:
        self.requests: list[Any] = []
        self.refusal = refusal

    @handles(LOCAL_NODE)
    async def here(self, request: Empty, caller: Caller) -> LocalNodeView:
        return HERE

    @handles(INIT_CLUSTER)
    async def init(self, request: InitRequest, caller: Caller) -> LocalNodeView:
        self.requests.append(request)
        return HERE

    @handles(JOIN_CLUSTER)
    async def join(self, request: JoinClusterRequest, caller: Caller) -> LocalNodeView:
        self.requests.append(request)
        refusal, self.refusal = self.refusal, None
        if refusal is not None:
            raise refusal
        return HERE

    @handles(LEAVE_CLUSTER)
    async def leave(self, request: LeaveClusterRequest, caller: Caller) -> LocalNodeView:
        self.requests.append(request)
        if self.refusal is not None and not request.force:
            raise self.refusal
        return HERE

    @handles(JOIN_TOKEN)
    async def token(self, request: JoinTokenRequest, caller: Caller) -> JoinTokenResponse:
        if self.refusal is not None:
            raise self.refusal
        return JoinTokenResponse(token=f"for a {request.role}", addresses=())

    @handles(ROTATE_TOKEN)
    async def rotate(self, request: JoinTokenRequest, caller: Caller) -> JoinTokenResponse:
        self.requests.append(request)
        return JoinTokenResponse(token="new", addresses=())

    @handles(SET_AUTOLOCK)
    async def autolock(self, request: AutolockRequest, caller: Caller) -> UnlockKeyResponse:
        self.requests.append(request)
        return UnlockKeyResponse(key="k")

    @handles(UPDATE_CLUSTER)
    async def update(self, request: ClusterRequest, caller: Caller) -> ClusterView:
        self.requests.append(request)
        return some_settings()


def change(handlers: StubHandlers, command: str, body: object = None, *, remote: bool = False, **query: str) -> Any:
    """Send a `docker swarm` command to the handlers, and return the response."""
    calls = RpcRouter(handlers_of(handlers))

    async def read(word: str) -> Any:
        return SHOWN

    async def main() -> Any:
        swarm_handlers = SwarmHandlers(None if remote else calls, lambda: calls)
        return await swarm_handlers.change(
            DockerApiRequest(path=("swarm", command), query=query), msgspec.json.encode(body), ANN, read
        )

    return asyncio.run(main())


def test_swarm_init_applies_the_requested_settings() -> None:
    handlers = StubHandlers()
    body = {"ListenAddr": "0.0.0.0:2377", "AdvertiseAddr": "eth0", "AutoLockManagers": True, "SubnetSize": 26, "Spec": None}
    assert change(handlers, "init", body) == "n1"
    assert handlers.requests == [InitRequest(advertise="eth0"), ClusterRequest(subnet_bits=26), AutolockRequest(on=True)]


@pytest.mark.parametrize("body", [{"Spec": {"CAConfig": {"ExternalCAs": [{}]}}}, {"Availability": "x"}])
def test_swarm_init_with_unsupported_options_changes_nothing(body: dict[str, object]) -> None:
    handlers = StubHandlers()
    with pytest.raises(HttpError) as refused:
        change(handlers, "init", body)
    assert (refused.value.status, handlers.requests) == (400, [])


def test_swarm_join_tries_each_manager_address_in_turn() -> None:
    handlers = StubHandlers(Unavailable("api.manager.unreachable", "nobody there"))
    change(handlers, "join", {"RemoteAddrs": ["10.0.0.1:2377", "10.0.0.2"], "JoinToken": "t", "Availability": "drain"})
    assert [(one.manager, one.availability) for one in handlers.requests] == [("10.0.0.1:2377", "drain"), ("10.0.0.2", "drain")]


def test_forced_swarm_leave_first_tries_to_leave_cleanly() -> None:
    polite, alone = StubHandlers(), StubHandlers(Refused("node.demote.last", "it is the last manager"))
    change(polite, "leave", force="1")
    change(alone, "leave", force="1")
    assert polite.requests == [LeaveClusterRequest()]
    assert alone.requests == [LeaveClusterRequest(), LeaveClusterRequest(force=True)]
    with pytest.raises(HttpError, match="--force") as refused:
        change(alone, "leave")
    assert refused.value.status == 503


def test_swarm_update_applies_changed_settings_and_rotates_tokens() -> None:
    handlers = StubHandlers()
    spec = {**DEFAULT_SPEC, "Orchestration": {"TaskHistoryRetentionLimit": 3}}
    change(handlers, "update", spec, version="7", rotateWorkerToken="true", rotateManagerToken="false")
    assert handlers.requests == [ClusterRequest(history=3), JoinTokenRequest(role="worker")]  # type: ignore[arg-type]
    for query in (
        {"version": "6"},
        {"version": "7", "rotateWorkerToken": "maybe"},
        {"version": "7", "rotateManagerUnlockKey": "1"},
    ):
        with pytest.raises(HttpError):
            change(handlers, "update", None, **query)


def test_remote_clients_cannot_init_join_leave_or_unlock() -> None:
    for command in ("init", "join", "leave", "unlock"):
        with pytest.raises(HttpError) as refused:
            change(StubHandlers(), command, {}, remote=True)
        assert refused.value.status == 403


@pytest.mark.parametrize(
    ("refusal", "tokens"),
    [
        (None, {"Worker": "for a worker", "Manager": "for a manager"}),
        (Refused("cluster.authority.missing", "alone"), {"Worker": NO_TOKEN, "Manager": NO_TOKEN}),
        (Refused("api.access.denied", "a viewer"), None),
    ],
)
def test_swarm_inspect_shows_join_tokens_only_to_authorized_callers(
    refusal: Refused | None, tokens: dict[str, str] | None
) -> None:
    calls = RpcRouter(handlers_of(StubHandlers(refusal)))
    shown = asyncio.run(SwarmHandlers(calls, lambda: calls).with_join_tokens({"ID": "c1"}, ANN))
    assert shown.get("JoinTokens") == tokens
