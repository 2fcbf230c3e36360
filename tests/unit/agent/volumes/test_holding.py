"""Whoever is paused for a backup is let go of, whatever becomes of the agent or the engine meanwhile."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from stackd.agent.volumes.paused_tasks import Holding
from stackd.base.errors import Retry, TaskFault
from stackd.base.ids import TaskId
from stackd.simulation.host import MemoryTaskStates
from stackd.simulation.loop import run

T1 = TaskId("t1")


class Task:
    """The controller of a task, on an engine that may be away."""

    def __init__(self) -> None:
        self.is_paused = False
        self.engine_up = True

    async def pause(self) -> None:
        self.is_paused = True

    async def resume(self) -> None:
        if not self.engine_up:
            raise TaskFault("agent.docker.engine_away", "away", retry=Retry.LATER)
        self.is_paused = False


def a_worker(task: Task) -> Any:
    return SimpleNamespace(controller=task, assignment=SimpleNamespace(id=T1))


def test_a_task_is_noted_before_it_is_paused_and_forgotten_after() -> None:
    async def story() -> None:
        states, task = MemoryTaskStates(), Task()
        holding = Holding(states, lambda _: a_worker(task))

        async def back_up() -> None:
            async with holding.paused([a_worker(task)]):
                assert (task.is_paused, states.load_paused()) == (True, (T1,))
                raise ZeroDivisionError

        with pytest.raises(ZeroDivisionError):
            await back_up()
        assert (task.is_paused, states.load_paused()) == (False, ())

    run(story())


def test_the_next_agent_lets_go_of_what_the_one_before_has_paused() -> None:
    async def story() -> None:
        states, task = MemoryTaskStates(), Task()
        states.save_paused((T1,))
        task.is_paused = True
        task.engine_up = False
        life = asyncio.create_task(Holding(states, lambda _: a_worker(task)).run())
        await asyncio.sleep(10)
        assert (task.is_paused, states.load_paused()) == (True, (T1,)), "it is tried until the engine is back"
        task.engine_up = True
        await asyncio.sleep(1)
        assert (task.is_paused, states.load_paused()) == (False, ())
        life.cancel()

    run(story())
