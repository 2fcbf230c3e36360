"""Tests of call forwarding from a follower to the leader over real TLS. Only managers may forward on behalf of a caller."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from typing import Any

import grpc
import grpc.aio
import msgspec
import pytest

from stackd.api.control.methods import METHODS
from stackd.api.control.service import (
    EVENTS,
    REMOVE_SERVICE,
    SERVICES,
    VERSION,
    EventsRequest,
    ListRequest,
    NameRequest,
    Services,
    VersionResponse,
)
from stackd.api.rpc import codec
from stackd.api.rpc.codec import Failure
from stackd.api.rpc.method import Caller, Empty, Unary
from stackd.api.rpc.router import RpcRouter, handlers_of, handles
from stackd.api.transport.forwarding import CALLER_KEY, LeaderForwarder, by_certificate
from stackd.api.transport.mtls import Peer, TlsMaterial, secure_channel, serve_tls
from stackd.api.transport.server import grpc_handlers
from stackd.api.views import EventView
from stackd.base.errors import NotFound, StackdError, Unavailable
from stackd.base.ids import NodeId
from stackd.base.records import encode
from stackd.base.time import Instant
from stackd.engine.state.values import Principal, PrincipalKind, Role
from stackd.security.authority import CertificateAuthority
from stackd.security.identity import NodeIdentity, NodeKey

NOW = Instant(time.time_ns())
AUTHORITY = CertificateAuthority.create(NOW)


def material(name: str, role: Role) -> TlsMaterial:
    key = NodeKey.create()
    return TlsMaterial(
        AUTHORITY.issue(key.request(), NodeIdentity(NodeId(name), role, "cluster1"), NOW), key.pem(), AUTHORITY.root.pem
    )


class Manager:
    """A minimal manager that only routes calls. `follows` is its leader, or None if it is the leader."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.material = material(name, Role.MANAGER)
        self.follows: Manager | None = None
        self.has_no_leader = False
        self.callers: list[str] = []
        self.counted: list[tuple[str, str, str]] = []
        self.port = 0

    # The router

    def leader(self) -> LeaderForwarder | None:
        if self.has_no_leader:
            raise Unavailable("manager.no_leader", "there is no leader")
        return None if self.follows is None else self.forwarder_to(self.follows.port)

    def forwarder_to(self, port: int) -> LeaderForwarder:
        return LeaderForwarder(secure_channel(f"127.0.0.1:{port}", self.material))

    # Handlers for the methods that these tests call

    @handles(SERVICES)
    async def services(self, _request: ListRequest, caller: Caller) -> Services:
        self.callers.append(str(caller.principal))
        return Services(items=(), index=7)

    @handles(REMOVE_SERVICE)
    async def remove_service(self, request: NameRequest, caller: Caller) -> Empty:
        raise NotFound("service.unknown", f'there is no service "{request.name}"')

    @handles(VERSION)
    async def version(self, _request: Empty, caller: Caller) -> VersionResponse:
        return VersionResponse(version=self.name, data_dir="", pid=0)

    @handles(EVENTS)
    async def events(self, _request: EventsRequest, caller: Caller) -> AsyncIterator[EventView]:
        self.callers.append(str(caller.principal))
        for seq in range(3):
            yield EventView(seq=seq, at="", kind="test", subject="", message="", stack="", principal="")
        raise NotFound("events.gone", "too late")

    def identify(self, peer: Peer, named: Caller | None) -> Caller:
        if named is not None:
            return msgspec.structs.replace(named, carried=True)
        return Caller(principal=Principal(kind=PrincipalKind.NODE, name=peer.presented.identity.node_id))

    def called(self, method: str, outcome: str, answered: str, seconds: float) -> None:
        assert seconds > 0
        self.counted.append((method, outcome, answered))

    async def serve(self, stack: AsyncExitStack) -> None:
        calls = RpcRouter(handlers_of(self), leader=self.leader, called=self.called)
        handlers = grpc_handlers(METHODS, lambda _: calls, by_certificate(self.identify))
        self.port = await stack.enter_async_context(serve_tls("127.0.0.1:0", lambda: self.material, handlers))


def call(manager: Manager, method: str, request: object, *, by: TlsMaterial | None = None, metadata: Any = None) -> list[bytes]:
    """Serve `manager` and its leader, and call `method` as a worker or with the certificate `by`."""

    async def scenario() -> list[bytes]:
        async with AsyncExitStack() as stack:
            await manager.serve(stack)
            if manager.follows not in (None, manager):
                assert manager.follows is not None
                await manager.follows.serve(stack)
            async with secure_channel(f"127.0.0.1:{manager.port}", by or material("w1", Role.WORKER)) as channel:
                answers = channel.unary_stream(f"/{codec.CONTROL_SERVICE}/{method}")(
                    codec.encode(request), metadata=metadata, timeout=30
                )
                return [answer async for answer in answers]

    return asyncio.run(scenario())


def failure(error: grpc.aio.AioRpcError) -> Failure:
    (found,) = [value for key, value in error.trailing_metadata() or () if key == codec.FAILURE_KEY]
    decoded: Failure = codec.decode(found, Failure)
    return decoded


@pytest.fixture
def follower() -> Manager:
    manager = Manager("m2")
    manager.follows = Manager("m1")
    return manager


def leader_of(follower: Manager) -> Manager:
    assert follower.follows is not None
    return follower.follows


def test_follower_forwards_a_call_to_the_leader_with_the_original_caller(follower: Manager) -> None:
    (answer,) = call(follower, "Services", ListRequest())
    assert codec.decode(answer, Services).index == 7
    assert leader_of(follower).callers == ["node:w1"]
    assert follower.callers == []


def test_forwarded_stream_ends_with_the_leaders_error(follower: Manager) -> None:
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        call(follower, "Events", EventsRequest())
    assert failure(caught.value).code == "events.gone"
    assert leader_of(follower).callers == ["node:w1"]


def test_forwarded_call_returns_the_leaders_error_unchanged(follower: Manager) -> None:
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        call(follower, "RemoveService", NameRequest(name="shop_web"))
    assert failure(caught.value) == Failure(kind="not_found", code="service.unknown", message='there is no service "shop_web"')


def test_follower_handles_a_node_local_rpc_itself_instead_of_forwarding_it(follower: Manager) -> None:
    (answer,) = call(follower, "Version", Empty())
    assert codec.decode(answer, VersionResponse).version == "m2"


def test_rpc_to_a_follower_fails_with_a_no_leader_error_while_there_is_no_raft_leader(follower: Manager) -> None:
    follower.has_no_leader = True
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        call(follower, "Services", ListRequest())
    assert failure(caught.value).code == "manager.no_leader"


def test_follower_returns_no_leader_if_it_cannot_connect_to_the_leader(follower: Manager) -> None:
    gone = leader_of(follower)
    gone.port = 1
    follower.follows = Manager("m3")
    follower.leader = lambda: follower.forwarder_to(1)  # type: ignore[method-assign]
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        call(follower, "Services", ListRequest())
    assert failure(caught.value).code == "manager.no_leader"


def test_call_is_not_forwarded_in_a_loop_when_managers_disagree_on_the_leader(follower: Manager) -> None:
    leader_of(follower).follows = follower
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        call(follower, "Services", ListRequest())
    assert failure(caught.value).code == "manager.no_leader"


def test_only_a_manager_may_forward_a_call_for_another_caller() -> None:
    manager = Manager("m1")
    somebody = Caller(principal=Principal(kind=PrincipalKind.LOCAL_USER, name="0"))
    metadata = ((CALLER_KEY, encode(somebody)),)
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        call(manager, "Services", ListRequest(), metadata=metadata)
    assert failure(caught.value).code == "api.caller.forged"
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        call(manager, "Services", ListRequest(), by=material("m2", Role.MANAGER), metadata=((CALLER_KEY, b"garbage"),))
    assert failure(caught.value).code == "api.caller.forged"
    assert manager.callers == []
    call(manager, "Services", ListRequest(), by=material("m2", Role.MANAGER), metadata=metadata)
    assert manager.callers == ["local-user:0"]


def test_metrics_count_local_forwarded_and_rejected_calls(follower: Manager) -> None:
    leader = leader_of(follower)
    call(follower, "Services", ListRequest())
    call(follower, "Version", Empty())
    with pytest.raises(grpc.aio.AioRpcError):
        call(follower, "Events", EventsRequest())
    with pytest.raises(grpc.aio.AioRpcError):
        call(follower, "Services", ListRequest(), metadata=((CALLER_KEY, b"garbage"),))
    assert follower.counted == [
        ("Control.Services", "ok", "leader"),
        ("Control.Version", "ok", "here"),
        ("Control.Events", "events.gone", "leader"),
        ("Control.Services", "api.caller.forged", "here"),
    ]
    assert leader.counted == [("Control.Services", "ok", "here"), ("Control.Events", "events.gone", "here")]


def test_call_that_an_older_leader_lacks_is_reported_as_unknown() -> None:
    async def scenario() -> None:
        leader, caller = Manager("m1"), Caller(principal=Principal(kind=PrincipalKind.LOCAL_USER, name="ann"))
        async with AsyncExitStack() as stack:
            await leader.serve(stack)
            forwarder = Manager("m2").forwarder_to(leader.port)
            stack.push_async_callback(forwarder.close)
            with pytest.raises(StackdError) as refusal:
                await forwarder.call(Unary("Control.Newer", Empty, Empty), b"", caller)
            assert refusal.value.code == "api.method.unknown"

    asyncio.run(scenario())
