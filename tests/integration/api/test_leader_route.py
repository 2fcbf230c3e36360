"""Tests of a follower's connection to the leader over real TLS: reuse, replacement and reconnection."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import grpc

from stackd.api.control.service import SERVICES, ListRequest, Services
from stackd.api.rpc import codec
from stackd.api.rpc.method import Caller
from stackd.api.transport.addresses import ManagerAddress
from stackd.api.transport.leader_route import LeaderRoute
from stackd.api.transport.mtls import TlsMaterial, serve_tls
from stackd.base.errors import Unavailable
from stackd.base.ids import NodeId
from stackd.base.time import Instant
from stackd.engine.state.values import Principal, PrincipalKind, Role
from stackd.security.authority import CertificateAuthority
from stackd.security.identity import NodeIdentity, NodeKey
from tests.support.hosts.node import free_port

NOW = Instant(time.time_ns())
AUTHORITY = CertificateAuthority.create(NOW)
CALLER = Caller(principal=Principal(kind=PrincipalKind.LOCAL_USER, name="0"))
WAIT_SECONDS = 20.0
POLL_SECONDS = 0.03


def material(name: str) -> TlsMaterial:
    key = NodeKey.create()
    identity = NodeIdentity(NodeId(name), Role.MANAGER, "cluster1")
    return TlsMaterial(AUTHORITY.issue(key.request(), identity, NOW), key.pem(), AUTHORITY.root.pem)


OURS = material("m2")


async def _services(_request: bytes, _context: Any) -> bytes:
    return codec.encode(Services(items=(), index=7))


@asynccontextmanager
async def leader(port: int) -> AsyncIterator[int]:
    """Run a stub leader that handles `Services`, and yield its port."""
    theirs = material("m1")
    handler = grpc.method_handlers_generic_handler(
        codec.CONTROL_SERVICE, {"Services": grpc.unary_unary_rpc_method_handler(_services)}
    )
    async with serve_tls(f"127.0.0.1:{port}", lambda: theirs, [handler]) as bound:
        yield bound


async def can_forward(route: LeaderRoute) -> bool:
    """Forward a call to the leader, and return True if it responded."""
    leader = route.leader()
    assert leader is not None
    try:
        answer = await leader.call(SERVICES, codec.encode(ListRequest()), CALLER)
    except Unavailable:
        return False
    return bool(codec.decode(answer, Services).index == 7)


def test_leader_connection_is_reused_until_the_leader_or_certificate_changes() -> None:
    where: ManagerAddress | None = ManagerAddress.parse("127.0.0.1:1")
    shown = OURS

    async def scenario() -> None:
        nonlocal where, shown
        async with asyncio.TaskGroup() as group:
            route = LeaderRoute(lambda: where, lambda: shown, group)
            first = route.leader()
            assert route.leader() is first
            where = ManagerAddress.parse("127.0.0.1:2")
            second = route.leader()
            assert second is not first
            shown = material("m2")
            assert route.leader() is not second
            where = None
            assert route.leader() is None
            await route.close()

    asyncio.run(scenario())


def test_follower_reconnects_to_a_leader_that_restarts_at_the_same_address() -> None:
    async def scenario() -> None:
        async with asyncio.TaskGroup() as group:
            async with leader(free_port()) as port:
                route = LeaderRoute(lambda: ManagerAddress.parse(f"127.0.0.1:{port}"), lambda: OURS, group)
                assert await can_forward(route)
            for _ in range(5):
                assert not await can_forward(route)
            async with leader(port), asyncio.timeout(WAIT_SECONDS):
                while not await can_forward(route):
                    await asyncio.sleep(POLL_SECONDS)
                await route.close()

    asyncio.run(scenario())
