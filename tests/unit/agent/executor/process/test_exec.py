"""Tests of exec in a process task, where the command inherits the task's environment and working directory."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from stackd.agent.executor.exec import CommandFailed, ExecCommand
from stackd.agent.executor.process.controller import ProcessController
from stackd.agent.executor.process.exec import _reader
from stackd.agent.executor.task_dir import TaskDirectory
from stackd.base.errors import TaskFault
from stackd.spec.stack import ContainerSpec, TaskSpec


class RunningTask(ProcessController):
    """Controller stub that reports the test process as the task's process."""

    number = os.getpid()

    async def pid(self) -> int:
        return self.number


def a_task(place: Path) -> RunningTask:
    (place / "home").mkdir()
    images = SimpleNamespace(claimed=lambda _place: None)
    host: Any = SimpleNamespace(
        isolated=False, has_cgroup=lambda _: False, images=images, directory=lambda _task: TaskDirectory(place)
    )
    context: Any = SimpleNamespace(
        assignment=SimpleNamespace(runs_image=False), id="t1", spec=TaskSpec(container=ContainerSpec(image="a"))
    )
    return RunningTask(host, context)


def run_exec(task: RunningTask, command: ExecCommand) -> tuple[list[tuple[str, bytes]], int]:
    async def main() -> tuple[list[tuple[str, bytes]], int]:
        running = await task.run(command)
        try:
            return [piece async for piece in running.output()], await running.ended()
        finally:
            await running.close()

    return asyncio.run(main())


def test_exec_command_uses_the_environment_and_working_directory_of_the_task(tmp_path: Path) -> None:
    command = ExecCommand(argv=("/bin/sh", "-c", 'echo "$A $PWD"; exit 3'), env=("A=1", "PATH=/bin:/usr/bin"))
    assert run_exec(a_task(tmp_path), command) == ([("stdout", f"1 {tmp_path}/home\n".encode())], 3)


def test_exec_ends_with_its_command_and_a_slow_client_gets_all_output(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("stackd.agent.executor.process.exec.LINGER_SECONDS", 0)
    script = "exec 3<&0; cat <&3 & head -c 600000 /dev/zero; exit 3"  # cat keeps stdout open until the session is closed

    async def main():
        running, size = await a_task(tmp_path).run(ExecCommand(argv=("/bin/sh", "-c", script))), 0
        try:
            async for _, data in running.output():
                size += len(data)
                await asyncio.sleep(0.02)
            return size, await running.ended()
        finally:
            await running.close()

    assert asyncio.run(asyncio.wait_for(main(), 60)) == (600_000, 3)


def test_exec_of_a_missing_program_fails_with_exit_code_127(tmp_path: Path) -> None:
    with pytest.raises(CommandFailed) as failed:
        run_exec(a_task(tmp_path), ExecCommand(argv=("no-such-program",)))
    assert failed.value.exit_code == 127


def test_exec_fails_if_the_task_is_not_running(tmp_path: Path) -> None:
    task = a_task(tmp_path)
    task.number = 0
    with pytest.raises(TaskFault, match="is not running"):
        run_exec(task, ExecCommand(argv=("ls",)))


def test_terminal_output_can_still_be_read_after_the_pty_is_closed() -> None:
    async def main() -> bytes:
        ours, theirs = os.openpty()
        reader, transport = await _reader(ours)
        os.write(theirs, b"done")
        os.close(theirs)
        while not transport.is_closing():
            await asyncio.sleep(0.001)
        await asyncio.sleep(0.001)
        return await reader.read()

    assert asyncio.run(main()) == b"done"
