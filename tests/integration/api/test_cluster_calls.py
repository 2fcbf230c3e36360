"""Tests of the Cluster and Node services on the local socket: each method must reach its own service's handler."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import pytest

from stackd.api.cluster import (
    CLUSTER_METHODS,
    JOIN_TOKEN,
    REMOVE_NODE,
    REMOVE_USER,
    USERS,
    JoinTokenRequest,
    JoinTokenResponse,
    RemoveNodeRequest,
    UserRequest,
    Users,
)
from stackd.api.node import INIT_CLUSTER, LOCAL_NODE, NODE_METHODS, InitRequest, JoinClusterRequest, LocalNodeView
from stackd.api.rpc.method import Caller, Empty
from stackd.api.rpc.router import RpcRouter, handlers_of, handles
from stackd.api.transport.client import Client
from stackd.api.transport.server import serve_unix
from stackd.base.errors import Refused
from stackd.engine.state.values import Role
from tests.support.fakes.control_server import local


class Cluster:
    @handles(JOIN_TOKEN)
    async def join_token(self, request: JoinTokenRequest, caller: Caller) -> JoinTokenResponse:
        return JoinTokenResponse(token=f"token of {request.role} for {caller.principal}", addresses=("a:2379",))

    @handles(REMOVE_NODE)
    async def remove_node(self, request: RemoveNodeRequest, caller: Caller) -> Empty:
        raise Refused("node.remove.up", f"{request.name} is not down")

    @handles(USERS)
    async def users(self, request: Empty, caller: Caller) -> Users:
        return Users(items=())

    @handles(REMOVE_USER)
    async def remove_user(self, request: UserRequest, caller: Caller) -> Empty:
        return Empty()


class Node:
    @handles(LOCAL_NODE)
    async def info(self, request: Empty, caller: Caller) -> LocalNodeView:
        return LocalNodeView(node_id="n1", cluster="", state="idle")

    @handles(INIT_CLUSTER)
    async def init(self, request: InitRequest, caller: Caller) -> LocalNodeView:
        return LocalNodeView(node_id="n1", cluster="c1", state="manager", advertise=request.advertise)


def call(path: Path, *calls: Any) -> list[Any]:
    """Run `calls` with a blocking client against a temporary server, and return their results."""

    def ask() -> list[Any]:
        with Client(f"unix://{path}") as client:
            return [one(client) for one in calls]

    async def main() -> list[Any]:
        calls = RpcRouter(handlers_of(Cluster(), Node()))
        async with serve_unix(path, (*CLUSTER_METHODS, *NODE_METHODS), lambda _: calls, local):
            return await asyncio.to_thread(ask)

    return asyncio.run(main())


def test_cluster_and_node_methods_reach_their_own_handlers(tmp_path: Path) -> None:
    token, users, nothing, info, made = call(
        tmp_path / "s",
        lambda client: client.call(JOIN_TOKEN, JoinTokenRequest(role=Role.WORKER)),
        lambda client: client.call(USERS, Empty()),
        lambda client: client.call(REMOVE_USER, UserRequest(name="ann")),
        lambda client: client.call(LOCAL_NODE, Empty()),
        lambda client: client.call(INIT_CLUSTER, InitRequest(advertise="10.0.0.1")),
    )
    assert token.token.startswith("token of worker for local-user:")
    assert users == Users(items=())
    assert nothing == Empty()
    assert (info.state, made.state, made.advertise) == ("idle", "manager", "10.0.0.1")


def test_rpc_rejected_by_its_handler_reaches_the_client_with_its_error_code_and_message(tmp_path: Path) -> None:
    with pytest.raises(Refused) as caught:
        call(tmp_path / "s", lambda client: client.call(REMOVE_NODE, RemoveNodeRequest(name="box")))
    assert (caught.value.code, caught.value.message) == ("node.remove.up", "box is not down")


def test_repr_of_cluster_messages_omits_tokens_and_keys() -> None:
    for message in (
        JoinTokenResponse(token="sesame", addresses=()),
        JoinClusterRequest(token="sesame", manager="a"),
        InitRequest(key=b"sesame"),
    ):
        assert "sesame" not in repr(message)
