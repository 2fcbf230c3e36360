"""Tests of the RPC router without a transport: authorization, forwarding and metrics."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Coroutine
from contextlib import AbstractAsyncContextManager, nullcontext
from typing import Any

import msgspec
import pytest

from stackd.api.control.service import (
    EVENTS,
    INSPECT,
    SERVICES,
    VERSION,
    EventsRequest,
    ListRequest,
    NameRequest,
    Services,
    VersionResponse,
)
from stackd.api.rpc.method import AnyMethod, Caller, Empty
from stackd.api.rpc.router import AllowAll, RpcRouter, handlers_of, handles
from stackd.api.views import EventView
from stackd.base.errors import NotFound, Refused, StackdError, Unavailable
from stackd.engine.state.values import Principal, PrincipalKind

ANN = Caller(principal=Principal(kind=PrincipalKind.CERTIFICATE, name="ann"))
BOB = Caller(principal=Principal(kind=PrincipalKind.CERTIFICATE, name="bob"))


class OnlyAnn(AllowAll):
    """An authorization policy that allows only the user ann."""

    def check(self, caller: Caller, method: AnyMethod) -> None:
        if caller.principal != ANN.principal:
            raise Refused("api.access.denied", f"{caller.principal} may not call {method.name}")

    def scope(self, caller: Caller, method: AnyMethod) -> AbstractAsyncContextManager[None]:
        return nullcontext()


class Manager:
    """A stub manager with handlers and a router. While `follows` is set, it forwards calls to that manager in memory."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.follows: Manager | None = None
        self.counted: list[tuple[str, str, str]] = []
        self.ended = False
        self.calls = RpcRouter(handlers_of(self), access=OnlyAnn(), leader=self.leader, called=self.called)

    def called(self, method: str, outcome: str, answered: str, _seconds: float) -> None:
        self.counted.append((method, outcome, answered))

    def leader(self) -> InMemoryForwarder | None:
        return InMemoryForwarder(self.follows.calls) if self.follows is not None else None

    @handles(VERSION)
    async def version(self, request: Empty, caller: Caller) -> VersionResponse:
        return VersionResponse(version=self.name, data_dir="", pid=1)

    @handles(SERVICES)
    async def services(self, request: ListRequest, caller: Caller) -> Services:
        return Services(items=(), index=len(self.name))

    @handles(EVENTS)
    async def events(self, request: EventsRequest, caller: Caller) -> AsyncIterator[EventView]:
        try:
            for seq in range(request.limit):
                yield EventView(
                    seq=seq, at="", kind="", subject="", stack="", message=self.name, principal=str(caller.principal)
                )
            raise NotFound("events.gone", "too late")
        finally:
            self.ended = True


class InMemoryForwarder:
    def __init__(self, calls: RpcRouter) -> None:
        self._calls = calls

    async def call(self, method: AnyMethod, payload: bytes, caller: Caller) -> bytes:
        return await self._calls.answer(method, payload, lambda: msgspec.structs.replace(caller, carried=True))

    def stream(self, method: AnyMethod, payload: bytes, caller: Caller) -> AsyncGenerator[bytes]:
        return self._calls.answer_stream(method, payload, lambda: msgspec.structs.replace(caller, carried=True))


@pytest.fixture
def leader() -> Manager:
    return Manager("leader")


@pytest.fixture
def follower(leader: Manager) -> Manager:
    manager = Manager("follower")
    manager.follows = leader
    return manager


def refusal(call: Coroutine[Any, Any, object]) -> StackdError:
    with pytest.raises(StackdError) as caught:
        asyncio.run(call)
    return caught.value


async def read_events(manager: Manager, number: int, limit: int) -> list[EventView]:
    """Read the first `number` events, then close the stream."""
    found: list[EventView] = []
    events = manager.calls.stream(EVENTS, EventsRequest(limit=limit), ANN)
    async for event in events:
        found.append(event)
        if len(found) == number:
            break
    await events.aclose()
    return found


def test_router_forwards_calls_to_the_leader_unless_the_method_is_local(leader: Manager, follower: Manager) -> None:
    assert asyncio.run(follower.calls.call(SERVICES, ListRequest(), ANN)).index == len("leader")
    assert asyncio.run(follower.calls.call(VERSION, Empty(), ANN)).version == "follower"
    assert follower.counted == [("Control.Services", "ok", "leader"), ("Control.Version", "ok", "here")]
    assert leader.counted == [("Control.Services", "ok", "here")]


def test_forwarded_stream_stops_on_the_leader_when_the_client_closes_it(leader: Manager, follower: Manager) -> None:
    assert [event.message for event in asyncio.run(read_events(follower, 2, limit=9))] == ["leader", "leader"]
    assert leader.ended
    assert refusal(read_events(follower, 2, limit=1)).code == "events.gone"
    assert follower.counted[1] == ("Control.Events", "events.gone", "leader")


def test_unauthorized_call_reaches_neither_the_handler_nor_the_leader(leader: Manager, follower: Manager) -> None:
    assert refusal(follower.calls.call(SERVICES, ListRequest(), BOB)).code == "api.access.denied"
    assert follower.counted == [("Control.Services", "api.access.denied", "here")]
    assert leader.counted == []


def test_router_does_not_forward_a_call_twice(leader: Manager, follower: Manager) -> None:
    leader.follows = follower
    error = refusal(follower.calls.call(SERVICES, ListRequest(), ANN))
    assert isinstance(error, Unavailable)
    assert error.code == "manager.no_leader"


def test_method_without_a_handler_raises_the_routers_fallback_error(leader: Manager) -> None:
    assert refusal(leader.calls.call(INSPECT, NameRequest(name="x"), ANN)).code == "api.method.unknown"
    worker = RpcRouter({}, otherwise=Refused("daemon.not_a_manager", "this node is a worker"))
    assert refusal(worker.call(SERVICES, ListRequest(), ANN)).code == "daemon.not_a_manager"


def test_registering_two_handlers_for_one_rpc_method_is_rejected() -> None:
    with pytest.raises(AssertionError, match="has two handlers"):
        handlers_of(Manager("one"), Manager("two"))
