"""Tasks that are paused for a backup are always resumed, even if the agent or Docker restarts in between."""

from __future__ import annotations

import asyncio
import errno
from types import SimpleNamespace
from typing import Any

import pytest

from stackd.agent.volumes.paused_tasks import PausedTasks
from stackd.base.errors import Retry, TaskFault
from stackd.base.ids import TaskId
from tests.support.simulator.host import MemoryTaskStates
from tests.support.simulator.loop import run

T1 = TaskId("t1")


class Task:
    """A fake task controller whose Docker Engine can be made unavailable."""

    def __init__(self) -> None:
        self.is_paused = False
        self.engine_up = True

    async def pause(self) -> None:
        self.is_paused = True

    async def resume(self) -> None:
        if not self.engine_up:
            raise TaskFault("agent.docker.engine_away", "away", retry=Retry.LATER)
        self.is_paused = False


def a_runner(task: Task) -> Any:
    return SimpleNamespace(controller=task, assignment=SimpleNamespace(id=T1))


def test_paused_task_is_recorded_on_disk_and_resumed_even_if_the_backup_fails() -> None:
    async def story() -> None:
        states, task = MemoryTaskStates(), Task()
        paused_tasks = PausedTasks(states, lambda _: a_runner(task))

        async def back_up() -> None:
            async with paused_tasks.paused([a_runner(task)]):
                assert (task.is_paused, states.load_paused()) == (True, (T1,))
                raise ZeroDivisionError

        with pytest.raises(ZeroDivisionError):
            await back_up()
        assert (task.is_paused, states.load_paused()) == (False, ())

    run(story())


def test_task_stays_paused_for_each_of_two_overlapping_backups() -> None:
    async def story() -> None:
        task = Task()
        paused_tasks = PausedTasks(MemoryTaskStates(), lambda _: a_runner(task))

        async def is_paused_after(seconds: int) -> bool:
            async with paused_tasks.paused([a_runner(task)]):
                await asyncio.sleep(seconds)
                return task.is_paused

        assert all(await asyncio.gather(is_paused_after(1), is_paused_after(2)))
        assert not task.is_paused

    run(story())


def test_restarted_agent_resumes_tasks_that_a_backup_left_paused() -> None:
    async def story() -> None:
        states, task = MemoryTaskStates(), Task()
        states.save_paused((T1,))
        task.is_paused = True
        task.engine_up = False
        life = asyncio.create_task(PausedTasks(states, lambda _: a_runner(task)).run())
        await asyncio.sleep(10)
        assert (task.is_paused, states.load_paused()) == (True, (T1,)), "it is tried until the engine is back"
        task.engine_up = True
        await asyncio.sleep(1)
        assert (task.is_paused, states.load_paused()) == (False, ())
        life.cancel()

    run(story())


class FillingDisk(MemoryTaskStates):
    is_full = False

    def save_paused(self, tasks) -> None:
        if self.is_full and tasks:
            raise OSError(errno.ENOSPC, "No space left on device")
        super().save_paused(tasks)


@pytest.mark.parametrize("agent_restarts", [False, True])
def test_all_paused_tasks_are_resumed_although_the_disk_has_filled_up(agent_restarts) -> None:
    async def story() -> None:
        states = FillingDisk()
        runners = {name: SimpleNamespace(controller=Task(), assignment=SimpleNamespace(id=name)) for name in ("t1", "t2")}
        if agent_restarts:
            states.save_paused(tuple(runners))
            for runner in runners.values():
                await runner.controller.pause()
            states.is_full = True
        paused_tasks = PausedTasks(states, runners.get)
        life = asyncio.create_task(paused_tasks.run())
        if not agent_restarts:
            async with paused_tasks.paused(list(runners.values())):
                states.is_full = True
        await asyncio.sleep(1)
        assert ([one.controller.is_paused for one in runners.values()], states.load_paused()) == ([False, False], ())
        assert not life.done()
        life.cancel()

    run(story())
