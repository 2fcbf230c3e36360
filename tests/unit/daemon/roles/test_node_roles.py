"""Tests of the local API on a node that isn't a manager."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Coroutine
from typing import Any

import pytest

from stackd.api.cluster import CLUSTER_METHODS
from stackd.api.content import CONTENT_METHODS
from stackd.api.control.methods import METHODS
from stackd.api.control.service import DOWN, SERVICES, VERSION, DownRequest, ListRequest, VersionResponse
from stackd.api.node import NODE_METHODS
from stackd.api.rpc.method import Empty
from stackd.api.rpc.router import Handlers, RpcRouter, handlers_of
from stackd.base.errors import StackdError
from stackd.daemon.listeners.dashboard import DashboardListener
from stackd.daemon.local_api.host_shutdown import HostShutdownHandlers
from stackd.daemon.local_api.local_tasks import LocalTaskHandlers
from stackd.daemon.local_api.node import NodeHandlers
from stackd.daemon.main import local_caller
from stackd.daemon.roles.base import NO_CLUSTER, NOT_A_MANAGER, NonManagerHandlers
from stackd.manager.cluster.handlers import ClusterHandlers
from stackd.manager.images.content_replicator import ContentReplicator
from stackd.manager.images.push import ImagePushHandlers
from stackd.manager.images.space import ImageSpace
from stackd.manager.networks.attached_containers import AttachedContainerHandlers
from tests.support.builders.live_manager import LiveManager, play

CALLER = local_caller(0)


class Daemon:
    def __init__(self) -> None:
        self.stopped = False
        version = VersionResponse(version="1", data_dir="/d", pid=7, node_id="n1")
        self.calls = RpcRouter(handlers_of(NonManagerHandlers(NOT_A_MANAGER, version, self.stop)), otherwise=NOT_A_MANAGER)

    async def stop(self) -> None:
        self.stopped = True

    async def down(self, *, remove: bool) -> list[bool]:
        return [progress.done async for progress in self.calls.stream(DOWN, DownRequest(remove=remove), CALLER)]


def code_of(call: Coroutine[Any, Any, object]) -> str:
    with pytest.raises(StackdError) as caught:
        asyncio.run(call)
    return caught.value.code


def test_worker_reports_its_version_and_rejects_cluster_calls() -> None:
    calls = Daemon().calls
    assert asyncio.run(calls.call(VERSION, Empty(), CALLER)).node_id == "n1"
    assert code_of(calls.call(SERVICES, ListRequest(), CALLER)) == "daemon.not_a_manager"


def test_stackd_down_command_stops_a_worker_but_cannot_remove_its_tasks() -> None:
    daemon = Daemon()
    assert code_of(daemon.down(remove=True)) == "daemon.not_a_manager"
    assert not daemon.stopped
    assert asyncio.run(daemon.down(remove=False)) == [True]
    assert daemon.stopped


def test_stackd_down_command_on_a_node_in_no_cluster_says_how_to_stop_the_daemon() -> None:
    handlers = NonManagerHandlers(NO_CLUSTER, VersionResponse(version="1", data_dir="/d", pid=7), Daemon().stop)

    async def down() -> None:
        await anext(handlers.down(DownRequest(remove=True), CALLER))

    with pytest.raises(StackdError) as caught:
        asyncio.run(down())
    assert caught.value.code == "daemon.no_cluster"
    assert "`stackd down --keep-tasks`" in caught.value.hint


def test_every_rpc_method_has_exactly_one_handler() -> None:
    """This covers a manager and the local API. Control's handlers exist only once it has been built."""

    async def handlers(manager: LiveManager) -> Handlers:
        return manager.handlers

    ours = [
        play(handlers),
        *(
            handlers_of(object.__new__(kind))
            for kind in (
                ClusterHandlers,
                ContentReplicator,
                AttachedContainerHandlers,
                NodeHandlers,
                LocalTaskHandlers,
                HostShutdownHandlers,
                DashboardListener,
                ImagePushHandlers,
                ImageSpace,
            )
        ),
    ]
    assert sorted(one.full_name for part in ours for one in part) == sorted(
        one.full_name for one in (*METHODS, *CLUSTER_METHODS, *CONTENT_METHODS, *NODE_METHODS)
    )


def test_unix_socket_caller_is_named_after_the_user_and_host() -> None:
    assert str(local_caller(0).principal) == f"local-user:root@{socket.gethostname()}"
    assert str(local_caller(4_000_000_000).principal) == f"local-user:4000000000@{socket.gethostname()}"
