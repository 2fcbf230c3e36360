"""A command beside a task that is a process: who it is and where it starts come from the task."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from stackd.agent.executor.exec import Command, CommandFailed
from stackd.agent.executor.process.controller import ProcessController
from stackd.agent.executor.process.exec import _reader
from stackd.agent.executor.task_dir import TaskDirectory
from stackd.base.errors import TaskFault
from stackd.spec.stack import ContainerSpec, TaskSpec


class RunningTask(ProcessController):
    """Its process is the test itself."""

    number = os.getpid()

    async def pid(self) -> int:
        return self.number


def a_task(place: Path) -> RunningTask:
    (place / "home").mkdir()
    images = SimpleNamespace(claimed=lambda _place: None)
    host: Any = SimpleNamespace(isolated=False, images=images, directory=lambda _task: TaskDirectory(place))
    context: Any = SimpleNamespace(id="t1", spec=TaskSpec(container=ContainerSpec(image="a")))
    return RunningTask(host, context)


def said(task: RunningTask, command: Command) -> tuple[list[tuple[str, bytes]], int]:
    async def main() -> tuple[list[tuple[str, bytes]], int]:
        running = await task.run(command)
        try:
            return [piece async for piece in running.output()], await running.ended()
        finally:
            await running.close()

    return asyncio.run(main())


def test_a_command_has_the_tasks_environment_and_starts_in_its_directory(tmp_path: Path) -> None:
    command = Command(argv=("/bin/sh", "-c", 'echo "$A $PWD"; exit 3'), env=("A=1", "PATH=/bin:/usr/bin"))
    assert said(a_task(tmp_path), command) == ([("stdout", f"1 {tmp_path}/home\n".encode())], 3)


def test_a_program_that_isnt_there_is_told_with_the_code_of_shells(tmp_path: Path) -> None:
    with pytest.raises(CommandFailed) as failed:
        said(a_task(tmp_path), Command(argv=("no-such-program",)))
    assert failed.value.exit_code == 127


def test_nothing_runs_beside_a_task_that_has_ended(tmp_path: Path) -> None:
    task = a_task(tmp_path)
    task.number = 0
    with pytest.raises(TaskFault, match="doesn't run"):
        said(task, Command(argv=("ls",)))


def test_the_last_words_on_a_terminal_outlive_it() -> None:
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
