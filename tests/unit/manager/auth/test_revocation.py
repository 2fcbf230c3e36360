"""Tests that a revocation is final, and that it ends open streams on every entry point."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from typing import Any

import msgspec
import pytest

from stackd.api.control.service import EVENTS, STATUS
from stackd.api.transport.mtls import Peer
from stackd.base.errors import Refused
from stackd.base.time import DAY, MINUTE, SECOND, Instant
from stackd.engine.admit.inputs import PutUser, Rejected, RemoveUser
from stackd.engine.state.model import User
from stackd.engine.state.values import SYSTEM, Principal, PrincipalKind, Role, RootRotation, UserRole
from stackd.manager.auth.authorization import OLD_ROOT_GRACE, Authorizer
from stackd.security.authority import BACKDATED_NS
from stackd.security.identity import CertificateInfo, UserIdentity
from stackd.web.logs import LogQuery, LogReader
from stackd.web.updates import follow_updates
from tests.support.builders.engine import ToyCluster
from tests.support.builders.live_manager import a_log_line
from tests.support.fakes.remote_users import RemoteUsers, with_users
from tests.support.simulator.stacks import a_service, a_stack
from tests.unit.manager.auth.authorization_support import State, node

NOW = Instant(1000 * DAY)

REMOVED_OR_DEMOTED = pytest.mark.parametrize("role", [None, UserRole.DEPLOYER], ids=["removed", "demoted"])


def bob(generation: int = 0, issued_at: int = NOW, root: str = "k") -> Peer:
    identity, start = UserIdentity("bob", UserRole.ADMIN, "c1", generation), Instant(issued_at - BACKDATED_NS)
    return Peer(CertificateInfo(identity, serial=1, not_before=start, not_after=NOW, issuer_key=root), "10.0.0.1")


def record(generation: int) -> User:
    return User(name="bob", role=UserRole.ADMIN, created_at=NOW, generation=generation)


@pytest.mark.parametrize(
    ("stored", "peer", "is_valid"),
    [
        pytest.param(7, bob(7), True, id="same generation"),
        pytest.param(8, bob(7), False, id="added again at the same instant"),
        pytest.param(8, bob(), False, id="earlier release, added again after the upgrade"),
        pytest.param(0, bob(issued_at=NOW - SECOND), True, id="earlier release, first certificate"),
        pytest.param(0, bob(issued_at=NOW - 30 * MINUTE), True, id="earlier release, slow clock"),
        pytest.param(0, bob(issued_at=NOW + DAY), True, id="earlier release, later certificate"),
        pytest.param(0, bob(issued_at=NOW - DAY), False, id="earlier release, added again before the upgrade"),
        pytest.param(0, bob(NOW), True, id="no stored generation, same record"),
        pytest.param(0, bob(NOW - 1), False, id="no stored generation, added again"),
    ],
)
def test_certificate_is_valid_only_for_the_user_record_it_was_issued_for(stored: int, peer: Peer, is_valid: bool) -> None:
    state = State()
    state.write(record(stored))
    assert state.allows(peer, STATUS) is is_valid


def test_leader_refuses_a_revoked_certificate_that_a_lagging_manager_forwards() -> None:
    follower, leader = State(), State()
    follower.write(record(7))
    leader.write(record(8))
    assert not leader.allows(node("m1", Role.MANAGER), STATUS, follower.caller(bob(7), STATUS))


def test_revocation_is_applied_while_an_earlier_one_is_still_closing_the_stream() -> None:
    state = State()
    state.write(record(7))

    async def stream() -> None:
        async with state.access.scope(state.caller(bob(7), EVENTS), EVENTS):
            state.write(delete=(record(7),))
            try:
                await asyncio.Event().wait()
            finally:
                state.write(record(8))

    with pytest.raises(Refused, match="revoked"):
        asyncio.run(stream())


@REMOVED_OR_DEMOTED
def test_admin_cannot_undo_a_revocation_with_a_request_that_was_already_waiting(role: UserRole | None) -> None:
    cluster, sender = ToyCluster(), Principal(kind=PrincipalKind.CERTIFICATE, name="bob")
    cluster.submit(PutUser(name="bob", role=UserRole.ADMIN, principal=SYSTEM))
    cluster.submit(PutUser(name="bob", role=role, principal=SYSTEM) if role else RemoveUser(name="bob", principal=SYSTEM))
    for name in ("bob", "bob2"):
        reply = cluster.submit(PutUser(name=name, role=UserRole.ADMIN, principal=sender))
        assert isinstance(reply, Rejected)
        assert reply.code == "api.access.denied"


def test_end_of_a_root_rotation_revokes_certificates_on_connections_that_are_still_open() -> None:
    state, now = State(), Instant(NOW - DAY)
    state.access = Authorizer(lambda: state.store.view, lambda: now)
    authority = state.store.view.authority
    rotation = RootRotation(root_pem=b"", sealed_key=b"", crossed_pem=b"", issuer="new", started_at=now)
    state.write(record(7), msgspec.structs.replace(authority, rotation=rotation))

    async def stream() -> None:
        async with asyncio.timeout(5), state.access.scope(state.caller(bob(7), EVENTS), EVENTS):
            state.write(msgspec.structs.replace(authority, issuer="new"))
            await asyncio.Event().wait()

    with pytest.raises(Refused, match="revoked"):
        asyncio.run(stream())
    assert state.allows(bob(7), STATUS)  # `stackd cluster ca rotate` may still be replacing its context
    now = Instant(now + OLD_ROOT_GRACE)
    assert not state.allows(bob(7), STATUS)
    assert state.allows(bob(7, root="new"), EVENTS)


@REMOVED_OR_DEMOTED
@pytest.mark.parametrize("request_line", ["POST /echo", "GET /containers/there/logs", "GET /events?until=4000000000"])
def test_docker_engine_connection_ends_when_its_admin_loses_the_role(request_line: str, role: UserRole | None) -> None:
    async def scenario(users: RemoteUsers) -> None:
        _, reader = await users.open("admin", request_line)
        await users.set_role("deployer", None)
        while not users.engine.open:
            await asyncio.sleep(0.01)
        assert not reader.at_eof()
        await users.set_role("admin", role)
        await reader.read()
        assert reader.at_eof()

    with_users(scenario)


def test_docker_engine_connection_ends_when_the_manager_that_authorized_it_is_gone() -> None:
    async def scenario(users: RemoteUsers) -> None:
        _, reader = await users.open("admin", "POST /echo")
        users.access = State().access
        assert await reader.read() == b""

    with_users(scenario)


@REMOVED_OR_DEMOTED
def test_dashboard_streams_end_when_their_user_loses_the_role(role: UserRole | None) -> None:
    async def scenario(users: RemoteUsers) -> None:
        manager, session = users.manager, users.dashboard("admin")
        await manager.apply(a_stack("shop", a_service()))
        await manager.until(lambda: manager.running_tasks() == 1)
        manager.logs.lines[manager.tasks()[0].id], manager.logs.endless = [a_log_line(1, b"hello")], True
        started = asyncio.Barrier(2)

        async def read(stream: AsyncGenerator[Any]) -> list[Any]:
            await anext(stream)
            await started.wait()
            return [item async for item in stream]

        logs = LogReader(session, LogQuery(name="shop_web"))
        reading = asyncio.ensure_future(read(follow_updates(session)))
        await started.wait()
        while not logs.take().lines:
            await asyncio.sleep(0.01)
        await users.set_role("admin", role)
        assert b"revoked or reduced" in (await reading)[-1]
        while not logs.take().failure:
            await asyncio.sleep(0.01)

    with_users(scenario)


def test_certificate_and_streams_stay_valid_when_the_role_is_raised() -> None:
    async def scenario(users: RemoteUsers) -> None:
        _, events = await users.open("viewer", "GET /events")
        await users.set_role("viewer", UserRole.ADMIN)
        await users.docker("admin", "POST /configs/create", {"Name": "page", "Data": "aGk="})
        assert b"page" in await events.readline()
        assert (await users.open("viewer", "GET /services"))[0] == 200

    with_users(scenario)
