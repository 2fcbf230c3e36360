"""No task starts to use a volume while it is being restored or moved to another node."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from stackd.agent.tasks.task_set import Workforce
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.taskstate import TaskState
from stackd.simulation.executor import FakeExecutor
from stackd.simulation.host import FakeHost
from stackd.simulation.loop import VirtualClock, run
from stackd.spec.stack import ContainerSpec, Mount, MountType, TaskSpec
from tests.support.builders.agent import NODE, a_host, an_assignment, assignments, desiring, until

MOUNTS = (Mount(type=MountType.VOLUME, source="shop_data", target="/data"),)
DATABASE = TaskSpec(container=ContainerSpec(image="img:stops-in-5s", mounts=MOUNTS))


def beside(story: Callable[[Workforce, dict[str, TaskState]], Awaitable[None]], host: FakeHost | None = None) -> None:
    """Run `story` against the task set of one agent process."""

    place = host or a_host()

    async def main() -> None:
        clock, states = VirtualClock(), dict[str, TaskState]()

        def report(status: TaskStatus) -> None:
            states[status.id] = status.state

        async with asyncio.TaskGroup() as group:
            workforce = Workforce(NODE, FakeExecutor(place, clock), place.states, report, clock, group, lambda _: True)
            await workforce.restore()
            story_task = asyncio.create_task(story(workforce, states))
            await story_task
            workforce.apply(assignments(0, complete=True))
            await workforce.wait_idle()

    run(main())


def test_new_task_waits_until_its_volume_is_unlocked() -> None:
    async def story(workforce: Workforce, states: dict[str, TaskState]) -> None:
        first = an_assignment("t1", spec=DATABASE)
        workforce.apply(assignments(1, first, specs=[DATABASE]))
        await until(lambda: states.get("t1") is TaskState.RUNNING)
        async with workforce.withheld("shop_data"):
            following = an_assignment("t2", spec=DATABASE)
            workforce.apply(assignments(2, desiring(first, TaskState.SHUTDOWN), following))
            await workforce.until_unused("shop_data")
            assert states["t1"] is TaskState.SHUTDOWN
            await asyncio.sleep(60)
            assert states["t2"] is TaskState.ACCEPTED
        await until(lambda: states["t2"] is TaskState.RUNNING)

    beside(story)


def test_interrupted_volume_move_keeps_the_lock_until_complete_assignments_arrive() -> None:
    async def until_it_is_over(workforce: Workforce) -> None:
        async with workforce.leaving("shop_data"):
            await asyncio.Event().wait()

    async def starts_once_told(workforce: Workforce, states: dict[str, TaskState]) -> None:
        task = an_assignment("t1", spec=DATABASE)
        workforce.apply(assignments(1, task, specs=[DATABASE], complete=False))
        await asyncio.sleep(60)
        assert states["t1"] is TaskState.ACCEPTED
        workforce.apply(assignments(1, task, specs=[DATABASE]))
        await until(lambda: states["t1"] is TaskState.RUNNING)

    async def session_ends(workforce: Workforce, states: dict[str, TaskState]) -> None:
        leaving = asyncio.create_task(until_it_is_over(workforce))
        await asyncio.sleep(1)
        leaving.cancel()
        await asyncio.wait([leaving])
        await starts_once_told(workforce, states)
        assert host.states.load_leaving() == ()

    host = a_host()
    beside(session_ends, host)
    killed = a_host()
    killed.states.save_leaving(("shop_data",))
    beside(starts_once_told, killed)


def test_finished_volume_move_is_removed_from_the_state_store() -> None:
    async def story(workforce: Workforce, states: dict[str, TaskState]) -> None:
        async with workforce.leaving("shop_data"):
            assert host.states.load_leaving() == ("shop_data",)
        assert host.states.load_leaving() == ()

    host = a_host()
    beside(story, host)
