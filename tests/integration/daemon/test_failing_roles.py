"""Tests of roles that fail to start or fail while stopping. Waiting callers must get the reason."""

from __future__ import annotations

import asyncio
import socket
from contextlib import closing
from pathlib import Path

import pytest

from stackd.api.node import INIT_CLUSTER, InitRequest
from stackd.api.transport.client import Client
from stackd.api.transport.paths import socket_path
from stackd.base.errors import StackdError, Unavailable
from stackd.daemon.local_api import cluster_init
from stackd.daemon.main import Node
from stackd.daemon.options import UpOptions
from stackd.daemon.roles.listen_addresses import check_free
from stackd.daemon.roles.manager import ignore_shutdown_errors
from tests.support.hosts.node import WAIT_SECONDS, free_port


async def run_node(node: Node) -> None:
    async with node.running():
        await node.serve(None)


async def codes_of_init(data: Path, place: str) -> tuple[str, str]:
    """Run `cluster init`, and return its error code and the daemon's exit error code."""
    task = asyncio.create_task(run_node(Node(UpOptions(data_dir=data, executor="process", waits=True))))
    async with asyncio.timeout(WAIT_SECONDS):
        while not socket_path(data).exists():
            await asyncio.sleep(0.01)

    def init() -> None:
        with Client(f"unix://{socket_path(data)}") as client:
            client.call(INIT_CLUSTER, InitRequest(listen=place))

    answer, end = await asyncio.gather(asyncio.to_thread(init), task, return_exceptions=True)
    assert isinstance(answer, StackdError)
    assert isinstance(end, StackdError)
    return answer.code, end.code


def test_cluster_init_reports_why_the_manager_role_failed_to_start(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    base = free_port(row=3)
    with closing(socket.socket()) as blocker:
        blocker.bind(("127.0.0.1", base + 2))

        def check(place: object) -> None:
            """Occupy the port right after the check finds it free."""
            check_free(place)  # type: ignore[arg-type]
            blocker.listen()

        blocker.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        monkeypatch.setattr(cluster_init, "check_free", check)
        codes = asyncio.run(codes_of_init(tmp_path, f"127.0.0.1:{base}"))
    assert codes == ("api.listen.failed", "api.listen.failed")


async def failing() -> None:
    """Raise an error when cancelled, like a wait for a Raft entry whose outcome is then unknown."""
    try:
        await asyncio.sleep(3600)
    except asyncio.CancelledError:
        raise Unavailable("raft.closed", "the member is not running") from None


def test_background_task_error_is_ignored_only_while_the_manager_role_shuts_down() -> None:
    async def main(*, ending: bool) -> None:
        over = asyncio.Event()
        async with asyncio.TaskGroup() as group:
            task = group.create_task(ignore_shutdown_errors(failing(), over))
            await asyncio.sleep(0)
            if ending:
                over.set()
            task.cancel()

    asyncio.run(main(ending=True))
    with pytest.raises(ExceptionGroup):
        asyncio.run(main(ending=False))
