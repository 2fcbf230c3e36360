"""Helpers that `test_volume_locks.py` shares with other tests."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from stackd.agent.tasks.task_set import TaskSet
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.task_state import TaskState
from tests.support.builders.agent import NODE, a_host, assignments
from tests.support.simulator.executor import FakeExecutor
from tests.support.simulator.host import FakeHost
from tests.support.simulator.loop import VirtualClock, run


def run_with_task_set(story: Callable[[TaskSet, dict[str, TaskState]], Awaitable[None]], host: FakeHost | None = None) -> None:
    """Run `story` against the task set of one agent process."""

    place = host or a_host()

    async def main() -> None:
        clock, states = VirtualClock(), dict[str, TaskState]()

        def report(status: TaskStatus) -> None:
            states[status.id] = status.state

        async with asyncio.TaskGroup() as group:
            tasks = TaskSet(NODE, FakeExecutor(place, clock), place.states, report, clock, group, lambda _: True)
            await tasks.restore()
            story_task = asyncio.create_task(story(tasks, states))
            await story_task
            tasks.apply(assignments(0, complete=True))
            await tasks.wait_idle()

    run(main())
