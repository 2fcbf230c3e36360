"""Tests of authorization for remote nodes and users, over real mTLS."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any

import grpc
import grpc.aio
import msgspec
import pytest

from stackd.api.cluster import (
    CLUSTER_METHODS,
    IssuedUser,
    IssueRestrictedUserRequest,
    RenewRequest,
    UpdateNodeRequest,
    UserRequest,
    Users,
)
from stackd.api.control.service import EventsRequest
from stackd.api.rpc import codec
from stackd.api.rpc.codec import Failure
from stackd.api.rpc.method import Caller, Empty, Streaming
from stackd.api.rpc.router import RpcRouter, handlers_of, handles
from stackd.api.transport.forwarding import by_certificate
from stackd.api.transport.mtls import TlsMaterial, secure_channel, serve_tls
from stackd.api.transport.server import grpc_handlers
from stackd.api.views import EventView
from stackd.base.errors import StackdError
from stackd.engine.admit.inputs import RemoveNode
from stackd.engine.state.values import Role, UserRole
from stackd.security.identity import NodeKey, read_certificate
from tests.support.fakes.manager_cluster import ANN, Host, ManagerCluster, play

METHOD = {method.name: method for method in CLUSTER_METHODS}
EVENTS = Streaming("Watermark.Events", EventsRequest, EventView, needs=UserRole.VIEWER)


class EndlessEvents:
    """Handler of a stream that never ends."""

    @handles(EVENTS)
    async def events(self, request: EventsRequest, caller: Caller) -> AsyncIterator[EventView]:
        yield EventView(seq=1, at=None, kind="k", subject="s", stack="", message=str(caller.principal), principal="")
        await asyncio.Event().wait()


def material(host: Host, roots: bytes) -> TlsMaterial:
    return TlsMaterial(host.certificate, host.key.pem(), roots)


@asynccontextmanager
async def serving(host: Host) -> AsyncIterator[str]:
    manager = host.manager
    calls = RpcRouter(handlers_of(manager.cluster, EndlessEvents()), access=manager.access)
    handlers = grpc_handlers((*CLUSTER_METHODS, EVENTS), lambda _: calls, by_certificate(manager.access.identify))
    shown = material(host, manager.issuer.roots)
    async with serve_tls("127.0.0.1:0", lambda: shown, handlers) as port:
        yield f"127.0.0.1:{port}"


async def call(channel: grpc.aio.Channel, name: str, request: msgspec.Struct) -> Any:
    method = METHOD[name]
    try:
        answer = await channel.unary_unary(method.path)(codec.encode(request), timeout=30)
    except grpc.aio.AioRpcError as exc:
        raise _error(exc) from None
    return codec.decode(answer, method.response)


def _error(exc: grpc.aio.AioRpcError) -> StackdError:
    trailing = dict(exc.trailing_metadata() or ())
    return codec.error_of(codec.decode(trailing[codec.FAILURE_KEY], Failure))


async def refusal(asked: Awaitable[object]) -> str:
    with pytest.raises(StackdError) as caught:
        await asked
    return caught.value.code


async def add_user(host: Host, name: str, role: UserRole) -> tuple[NodeKey, IssuedUser]:
    key = NodeKey.create()
    request = IssueRestrictedUserRequest(name=name, role=role, request=key.request())
    return key, await host.manager.cluster.issue_restricted_user(request, ANN)


def run_with_server(story: Callable[[ManagerCluster, Host, str], Awaitable[None]]) -> None:
    async def main(hosts: ManagerCluster) -> None:
        host = await hosts.bootstrap()
        async with serving(host) as address:
            await story(hosts, host, address)

    play(main)


def test_worker_can_renew_its_certificate_over_mtls_until_it_is_removed() -> None:
    async def story(hosts: ManagerCluster, host: Host, address: str) -> None:
        worker = await hosts.join(Role.WORKER)
        async with secure_channel(address, material(worker, host.manager.issuer.roots)) as channel:
            request = RenewRequest(request=NodeKey.create().request())
            answer = await call(channel, "Renew", request)
            assert read_certificate(answer.certificate).node.node_id == worker.node_id
            assert await refusal(call(channel, "Info", Empty())) == "api.access.denied"
            remove = RemoveNode(id=worker.node_id, principal=ANN.principal, force=True)
            await host.manager.writer.submit(remove)
            assert await refusal(call(channel, "Renew", request)) == "api.access.denied"

    run_with_server(story)


def test_remote_user_is_limited_to_their_role_and_appears_in_the_audit_log() -> None:
    async def story(hosts: ManagerCluster, host: Host, address: str) -> None:
        key, issued = await add_user(host, "bob", UserRole.VIEWER)
        admin_key, admin = await add_user(host, "eve", UserRole.ADMIN)
        change = UpdateNodeRequest(name="host1", labels={"disk": "ssd"})
        async with secure_channel(address, TlsMaterial(issued.certificate, key.pem(), issued.roots)) as channel:
            assert (await call(channel, "Info", Empty())).nodes == 1
            assert await refusal(call(channel, "UpdateNode", change)) == "api.access.denied"
        async with secure_channel(address, TlsMaterial(admin.certificate, admin_key.pem(), admin.roots)) as channel:
            assert (await call(channel, "UpdateNode", change)).labels == {"disk": "ssd"}
            users: Users = await call(channel, "Users", Empty())
        assert [(user.name, user.role) for user in users.items] == [("bob", "viewer"), ("eve", "admin")]
        said = [str(event.principal) for event in host.manager.writer.view.events_after(0) if event.kind == "node.labels"]
        assert said == ["certificate:eve"]

    run_with_server(story)


def test_removing_a_user_ends_their_open_stream() -> None:
    async def story(hosts: ManagerCluster, host: Host, address: str) -> None:
        key, issued = await add_user(host, "bob", UserRole.VIEWER)
        async with secure_channel(address, TlsMaterial(issued.certificate, key.pem(), issued.roots)) as channel:
            stream = channel.unary_stream(EVENTS.path)(codec.encode(EventsRequest(follow=True)), timeout=30)
            first = codec.decode(await stream.read(), EventView)
            assert first.message == "certificate:bob"
            await host.manager.cluster.remove_user(UserRequest(name="bob"), ANN)
            with pytest.raises(grpc.aio.AioRpcError) as caught:
                await stream.read()
            assert _error(caught.value).code == "api.access.denied"

    run_with_server(story)


def test_certificates_survive_a_reissue_but_stay_revoked_when_a_removed_user_is_added_again() -> None:
    async def story(hosts: ManagerCluster, host: Host, address: str) -> None:
        async def info(key: NodeKey, issued: IssuedUser) -> Any:
            async with secure_channel(address, TlsMaterial(issued.certificate, key.pem(), issued.roots)) as channel:
                return await call(channel, "Info", Empty())

        earlier = [await add_user(host, "bob", role) for role in (UserRole.VIEWER, UserRole.ADMIN)]
        assert [(await info(*one)).nodes for one in earlier] == [1, 1]
        await host.manager.cluster.remove_user(UserRequest(name="bob"), ANN)
        assert (await info(*await add_user(host, "bob", UserRole.ADMIN))).nodes == 1
        assert [await refusal(info(*one)) for one in earlier] == ["api.access.denied"] * 2

    run_with_server(story)
