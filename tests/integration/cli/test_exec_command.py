"""Tests of `stackd exec`, `cp` and `stats` against an in-process manager whose node runs commands as plain processes."""

from __future__ import annotations

import asyncio
import os
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from stackd.api.agent.usage import UsageReport
from stackd.api.control.methods import METHODS
from stackd.api.transport.server import serve_unix
from stackd.spec.stack import ContainerSpec, ServiceSpec, StackSpec, TaskSpec
from tests.support.builders.live_manager import ANN, FakeAgentSession, LiveManager
from tests.support.fakes.exec_node import FakeExecNode, exec_helper_pids
from tests.support.hosts.node import STACKD, CommandResult

SECONDS = 30.0

SHOP = StackSpec(name="shop", services=(ServiceSpec(name="web", task=TaskSpec(container=ContainerSpec(image="a:1"))),))


class Host:
    def __init__(self, manager: LiveManager, tasks: FakeExecNode, socket: Path) -> None:
        self.manager, self.tasks, self._socket = manager, tasks, socket

    async def start(self, *arguments: str, command: str = "exec", **streams: Any) -> asyncio.subprocess.Process:
        environment = {**os.environ, "STACKD_HOST": f"unix://{self._socket}"}
        return await asyncio.create_subprocess_exec(*STACKD, command, *arguments, env=environment, **streams)

    async def run(self, *arguments: str, command: str = "exec", given: bytes | None = None) -> CommandResult:
        pipe = asyncio.subprocess.PIPE
        process = await self.start(*arguments, command=command, stdin=pipe, stdout=pipe, stderr=pipe)
        async with asyncio.timeout(SECONDS):
            out, err = await process.communicate(given)
        assert process.returncode is not None
        return CommandResult(process.returncode, out.decode(), err.decode())


@asynccontextmanager
async def host(root: Path | None) -> AsyncIterator[Host]:
    with tempfile.TemporaryDirectory(prefix="stackd-exec-") as folder:
        async with asyncio.TaskGroup() as group, LiveManager().running() as manager:
            tasks = FakeExecNode(group, root)
            manager.logs.commands = tasks.session
            await manager.apply(SHOP)
            await manager.settle()
            socket = Path(folder) / "stackd.sock"
            async with serve_unix(socket, METHODS, lambda _: manager.calls, lambda _: ANN):
                yield Host(manager, tasks, socket)


def run_scenario(scenario: Callable[[Host], Awaitable[None]], root: Path | None = None) -> None:
    """Run an async scenario against a fresh manager. `root` is the tasks' root file system."""

    async def main() -> None:
        async with host(root) as present:
            await scenario(present)

    asyncio.run(main())


def test_exec_forwards_stdin_stdout_stderr_and_the_exit_code() -> None:
    async def scenario(host: Host) -> None:
        said = await host.run("-e", "A=1", "shop_web", "sh", "-c", "echo $TASK$A; echo wrong >&2; exit 7")
        assert said == CommandResult(7, "11\n", "wrong\n")
        large = await host.run("-i", "shop_web.1", "wc", "-c", given=b"x" * 1_000_000)
        assert (large.code, large.out.strip()) == (0, "1000000")
        assert await host.run("-T", "shop_web", "cat", given=b"a dump") == CommandResult(0, "a dump", "")
        assert (await host.run("-d", "-T", "shop_web", "true")).code == 0
        assert await host.run("shop_web", "--", "echo", "--") == CommandResult(0, "--\n", "")
        missing = await host.run("shop_web", "no-such-program")
        assert (missing.code, "not found in $PATH" in missing.err) == (127, True)
        assert "error[service.unknown]" in (await host.run("shop_db", "ls")).err
        told = [event for event in host.manager.view.events.values() if event.kind == "task.command"]
        assert (told[0].subject, told[0].message, told[0].principal) == ("shop_web.1", "exec of sh", ANN.principal)

    run_scenario(scenario)


def test_exec_with_a_tty_forwards_ctrl_c_to_the_command() -> None:
    async def scenario(host: Host) -> None:
        ours, theirs = os.openpty()
        os.set_blocking(ours, False)
        script = "stty size; trap 'echo caught; exit 3' INT; echo ready; while :; do sleep 0.1; done"
        process = await host.start("-it", "shop_web", "sh", "-c", script, stdin=theirs, stdout=theirs, stderr=theirs)
        os.close(theirs)
        shown = b""
        async with asyncio.timeout(SECONDS):
            while b"ready" not in shown:
                shown += _read(ours)
                await asyncio.sleep(0.02)
            os.write(ours, b"\x03")
            while b"caught" not in shown:
                shown += _read(ours)
                await asyncio.sleep(0.02)
            assert await process.wait() == 3
        os.close(ours)

    run_scenario(scenario)


def test_exec_command_is_stopped_when_the_cli_is_killed() -> None:
    async def scenario(host: Host) -> None:
        process = await host.start("shop_web", "sleep", "1000", stdout=asyncio.subprocess.DEVNULL)
        async with asyncio.timeout(SECONDS):
            while not host.tasks.running:
                await asyncio.sleep(0.02)
            process.kill()
            await process.wait()
            while exec_helper_pids():
                await asyncio.sleep(0.02)

    run_scenario(scenario)


@pytest.mark.needs("root")
class UnmeasuringNode:
    """Answers the leader's query for usage without any task, so that `stats` asks for each one."""

    async def ask(self, _query, _request):
        return UsageReport(at_ns=0, tasks=())


def test_cp_copies_files_from_and_to_a_task(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(FakeAgentSession, "queries", UnmeasuringNode())
    root, mine = tmp_path / "root", tmp_path / "mine"
    (root / "data/deep").mkdir(parents=True)
    (root / "data/deep/page").write_bytes(b"x" * 3_000_000)
    (root / "data/now").symlink_to("deep")
    mine.mkdir()

    async def scenario(host: Host) -> None:
        async def copied(*arguments: str, given: bytes | None = None) -> CommandResult:
            ended = await host.run(*arguments, command="cp", given=given)
            assert ended.code == 0, ended.err
            return ended

        assert (await copied("shop_web:/data", str(mine))).err == "copied 4 files and directories from shop_web.1\n"
        assert (mine / "data/deep/page").stat().st_size == 3_000_000
        await copied("shop_web.1:data/deep/page", f"{mine}/new")
        await copied("-L", "shop_web:/data/now", str(mine))
        assert (mine / "now/page").is_file()
        (mine / "small").write_text("small")
        for place, name in ((f"{mine}/small", "/data/now"), (f"{mine}/small", "/data/other"), (f"{mine}/now/.", "/data/deep")):
            await copied(place, f"shop_web:{name}")
        assert [(root / "data" / one).read_text() for one in ("deep/small", "other")] == ["small", "small"]
        archive = await copied("shop_web:/data/other", "-")
        await copied("-", "shop_web:/", given=archive.out.encode())
        assert (root / "other").read_text() == "small"

        used = (await host.run("shop_web", "-o", "json", command="stats")).json()
        assert [(one["task"], one["threads"] > 0) for one in used["items"]] == [("shop_web.1", True)]

        for source, target, words in (
            ("shop_web:/missing", str(mine), "/missing: No such file"),
            (f"{mine}/missing", "shop_web:/", "missing: No such file"),
            (f"{mine}/data", "shop_web:/data/other", "cannot copy a directory onto the file"),
            (f"{mine}/small", "shop_web:/no/such/place", "/no/such: No such file"),
            ("shop_web:/data", f"{mine}/no/such", "no such directory"),
            (str(mine), str(mine), "source and target must be in a task"),
        ):
            refused = await host.run(source, target, command="cp")
            assert (refused.code != 0, words in refused.err) == (True, True), refused

    run_scenario(scenario, root)


def test_detached_exec_keeps_running_after_the_cli_exits(tmp_path: Path) -> None:
    async def scenario(host: Host) -> None:
        wait = f"until test -e {tmp_path}/go; do sleep 0.05; done"
        script = f"echo lost; {wait}; test -t 1 && echo terminal > {tmp_path}/done || echo none > {tmp_path}/done"
        for options, word in ((("-d",), "none"), (("-dt",), "terminal")):
            assert await host.run(*options, "shop_web", "sh", "-c", script) == CommandResult(0, "", "")
            assert not (tmp_path / "done").exists()
            (tmp_path / "go").touch()
            async with asyncio.timeout(SECONDS):
                while not (tmp_path / "done").exists() or not (tmp_path / "done").read_text():
                    await asyncio.sleep(0.02)
            assert (tmp_path / "done").read_text() == f"{word}\n"
            (tmp_path / "done").unlink()
            (tmp_path / "go").unlink()
        missing = await host.run("-d", "shop_web", "no-such-program")
        assert (missing.code, "not found in $PATH" in missing.err) == (127, True)

    run_scenario(scenario)


def _read(descriptor: int) -> bytes:
    try:
        return os.read(descriptor, 4096)
    except OSError:
        return b""
