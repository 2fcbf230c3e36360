"""Tests of the Docker CLI on tasks that the local Docker Engine doesn't have: cp, logs, attach, stats, top and exec."""

from __future__ import annotations

import asyncio
import fcntl
import json
import os
import signal
import struct
import termios
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from stackd.base.time import SECOND
from tests.support.builders.live_manager import a_log_line
from tests.support.fakes.docker_socket import SECONDS, DockerHost, with_docker
from tests.support.fakes.exec_node import FakeExecNode, exec_helper_pids

pytestmark = pytest.mark.needs("docker", "root")


@asynccontextmanager
async def a_task(host: DockerHost, root: Path | None = None) -> AsyncIterator[tuple[FakeExecNode, str]]:
    """Run a task on a node without Docker, and yield the node and the task's container name."""
    async with asyncio.TaskGroup() as group:
        node = FakeExecNode(group, root)
        host.manager.logs.commands = node.session
        made = await host.docker("service", "create", "--detach", "--no-resolve-image", "--name", "web", "alpine", "sleep", "9")
        assert made.code == 0, made.err
        await host.manager.until(lambda: host.manager.running_tasks("web") == 1, seconds=20)
        (task,) = host.manager.tasks("web")
        yield node, f"web.1.{task.id}"


async def until(true: Callable[[], object]) -> None:
    async with asyncio.timeout(SECONDS):
        while not true():
            await asyncio.sleep(0.02)


def test_docker_container_commands_work_on_a_remote_task(tmp_path: Path) -> None:
    root, mine = tmp_path / "root", tmp_path / "mine"
    (root / "data/deep").mkdir(parents=True)
    (root / "data/deep/page").write_text("hello")
    (root / "data/out").symlink_to("/etc")
    mine.mkdir()
    (mine / "new").write_text("new")

    async def scenario(host: DockerHost) -> None:
        async with a_task(host, root) as (node, name):

            async def done(*arguments: str) -> str:
                ended = await host.docker(*arguments)
                assert ended.code == 0, ended.err
                return ended.out

            # copy from the task
            await done("cp", f"{name}:/data", str(mine))
            assert (mine / "data/deep/page").read_text() == "hello"
            assert os.readlink(mine / "data/out") == "/etc"
            await done("cp", f"{name}:/data/deep/page", f"{mine}/called")
            assert (mine / "called").read_text() == "hello"
            assert "nowhere" in (await host.docker("cp", f"{name}:/nowhere", str(mine))).err
            # copy to the task
            await done("cp", f"{mine}/new", f"{name}:/data/deep")
            await done("cp", f"{mine}/new", f"{name}:/data/other")
            assert [(root / "data" / one).read_text() for one in ("deep/new", "other")] == ["new", "new"]
            assert (await host.docker("cp", f"{mine}/new", f"{name}:/no/such/folder/")).code == 1

            (inspected,) = json.loads(await done("inspect", name))
            assert (inspected["Name"], inspected["State"]["Status"], inspected["Path"], inspected["Args"]) == (
                f"/{name}",
                "running",
                "sleep",
                ["9"],
            )
            top = await done("top", name, "-o", "pid,args")
            assert "pytest" in top
            (figures,) = [json.loads(await done("stats", "--no-stream", "--format", "{{json .}}", name))]
            assert (figures["Name"], figures["MemUsage"].startswith("0B")) == ("web.1.t1", False)

            (task,) = host.manager.tasks("web")
            host.manager.logs.lines[task.id] = [a_log_line(SECOND, b"one"), a_log_line(2 * SECOND, b"two")]
            assert await done("logs", name) == "one\ntwo\n"

            attached = asyncio.create_task(host.docker("attach", name))
            await until(lambda: node.running)
            node.ended.set()
            assert await attached == (3, "one\n", "two\n")
            audit_messages = {event.message for event in host.manager.view.events.values() if event.kind == "task.command"}
            assert audit_messages >= {
                "copying /data from the task",
                "copying files to /data/deep in the task",
                "attaching to the task",
            }

    with_docker(scenario)


def test_task_id_works_with_both_docker_exec_and_docker_inspect() -> None:
    async def scenario(host: DockerHost) -> None:
        async with a_task(host) as (_, name):
            task = name.rpartition(".")[2]
            assert (await host.docker("exec", task, "echo", "inside")).out == "inside\n"
            shown = await host.docker("inspect", "--format", "{{.ID}} {{.Status.State}} {{.State.Running}}", task)
            assert shown.out == f"{task} running true\n"

    with_docker(scenario)


def test_docker_exec_forwards_terminal_size_and_ctrl_c() -> None:
    def size(terminal: int, rows: int, columns: int) -> None:
        fcntl.ioctl(terminal, termios.TIOCSWINSZ, struct.pack("HHHH", rows, columns, 0, 0))

    async def scenario(host: DockerHost) -> None:
        async with a_task(host) as (_, name):
            ours, theirs = os.openpty()
            size(theirs, 30, 100)
            script = "trap 'exit 7' INT; while stty size; do sleep 0.1; done"
            client = await host.start_docker(
                "exec", "-it", name, "sh", "-c", script, stdin=theirs, stdout=theirs, stderr=theirs
            )
            reader = asyncio.StreamReader()
            with os.fdopen(ours, "r+b", 0) as screen:
                transport, _ = await asyncio.get_running_loop().connect_read_pipe(
                    lambda: asyncio.StreamReaderProtocol(reader), screen
                )
                async with asyncio.timeout(SECONDS):
                    await reader.readuntil(b"30 100")
                    size(theirs, 40, 120)
                    client.send_signal(signal.SIGWINCH)
                    await reader.readuntil(b"40 120")
                    os.write(ours, b"\x03")
                    assert await client.wait() == 7
                transport.close()
            os.close(theirs)

    with_docker(scenario)


def test_docker_exec_ends_with_its_client_or_node_unless_detached(tmp_path: Path) -> None:
    async def scenario(host: DockerHost) -> None:
        async with a_task(host) as (node, name):
            left = await host.start_docker("exec", name, "sleep", "1000")
            await until(exec_helper_pids)
            left.kill()
            await left.wait()
            await until(lambda: not exec_helper_pids())

            script = f"while [ ! -e {tmp_path}/go ]; do sleep 0.05; done; echo done > {tmp_path}/done"
            assert await host.docker("exec", "--detach", name, "sh", "-c", script) == (0, "", "")
            (tmp_path / "go").touch()
            await until((tmp_path / "done").exists)
            missing = await host.docker("exec", "--detach", name, "no-such-program")
            assert (missing.code != 0, "not found in $PATH" in missing.err) == (True, True)

            lost = asyncio.create_task(host.docker("exec", name, "sh", "-c", "echo begun; exec sleep 1000"))
            await until(exec_helper_pids)
            node.disconnect()
            assert (await lost).code == 126
            await until(lambda: not exec_helper_pids())

    with_docker(scenario)
