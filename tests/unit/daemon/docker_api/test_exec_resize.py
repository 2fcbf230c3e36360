"""Tests of terminal resizing for `docker exec` in a remote task."""

from __future__ import annotations

import asyncio
import json

from tests.support.fakes.docker_socket import SECONDS, SHOP, DockerHost, with_docker
from tests.support.fakes.exec_node import FakeExecNode


def test_exec_resize_applies_before_and_after_the_start() -> None:
    async def scenario(host: DockerHost) -> None:
        async with asyncio.TaskGroup() as group:
            host.manager.logs.commands = FakeExecNode(group).session
            await host.manager.apply(SHOP)
            await host.manager.settle()
            (task,) = host.manager.tasks()
            script = "while stty size; do sleep 0.1; done"
            wanted = json.dumps({"Cmd": ["sh", "-c", script], "Tty": True, "AttachStdin": True, "AttachStdout": True})
            head = f"POST /v1.41/containers/{task.id}/exec HTTP/1.1\nContent-Length: {len(wanted)}"
            made = json.loads((await host.request(head, wanted.encode()))[1])["Id"]

            async def resize(rows: int, columns: int) -> None:
                assert (await host.request(f"POST /v1.41/exec/{made}/resize?h={rows}&w={columns} HTTP/1.1"))[0] == 200

            await resize(30, 100)
            reader, writer = await asyncio.open_unix_connection(str(host.socket))
            start = f"POST /v1.41/exec/{made}/start HTTP/1.1\r\nHost: x\r\nUpgrade: tcp\r\nContent-Length: 2\r\n\r\n{{}}"
            writer.write(start.encode())
            async with asyncio.timeout(SECONDS):
                await reader.readuntil(b"30 100\r\n")
                await resize(40, 120)
                await reader.readuntil(b"40 120\r\n")
            again = await host.request(f"POST /v1.41/exec/{made}/start HTTP/1.1\nContent-Length: 2", b"{}")
            assert again[0] == 409
            writer.close()

    with_docker(scenario)
