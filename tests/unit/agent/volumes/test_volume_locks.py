"""No task starts to use a volume while it is being restored or moved to another node."""

from __future__ import annotations

import asyncio

from stackd.agent.tasks.task_set import TaskSet
from stackd.engine.state.task_state import TaskState
from stackd.spec.stack import ContainerSpec, Mount, MountType, TaskSpec
from tests.support.builders.agent import a_host, an_assignment, assignments, desiring, until
from tests.unit.agent.volumes.volume_locks_support import run_with_task_set

MOUNTS = (Mount(type=MountType.VOLUME, source="shop_data", target="/data"),)
DATABASE = TaskSpec(container=ContainerSpec(image="img:stops-in-5s", mounts=MOUNTS))


def test_new_task_waits_until_its_volume_is_unlocked() -> None:
    async def story(tasks: TaskSet, states: dict[str, TaskState]) -> None:
        first = an_assignment("t1", spec=DATABASE)
        tasks.apply(assignments(1, first, specs=[DATABASE]))
        await until(lambda: states.get("t1") is TaskState.RUNNING)
        async with tasks.volume_locks.lock_volume("shop_data"):
            following = an_assignment("t2", spec=DATABASE)
            tasks.apply(assignments(2, desiring(first, TaskState.SHUTDOWN), following))
            await tasks.volume_locks.wait_unused("shop_data")
            assert states["t1"] is TaskState.SHUTDOWN
            await asyncio.sleep(60)
            assert states["t2"] is TaskState.ACCEPTED
        await until(lambda: states["t2"] is TaskState.RUNNING)

    run_with_task_set(story)


def test_a_lock_for_some_stacks_neither_blocks_nor_awaits_the_others() -> None:
    async def story(tasks: TaskSet, states: dict[str, TaskState]) -> None:
        async with tasks.volume_locks.lock_volume("shop_data", ("blog",)):
            task = an_assignment("t1", spec=DATABASE)
            tasks.apply(assignments(1, task, specs=[DATABASE]))
            await until(lambda: states.get("t1") is TaskState.RUNNING)
            assert not tasks.volume_locks.users_of("shop_data", ("blog",))
            assert tasks.volume_locks.users_of("shop_data", (task.stack,))
            await tasks.volume_locks.wait_unused("shop_data", ("blog",))

    run_with_task_set(story)


def test_volume_stays_locked_after_an_interrupted_move_until_a_manager_resends_all_assignments() -> None:
    async def until_it_is_over(tasks: TaskSet) -> None:
        async with tasks.volume_locks.lock_for_move("shop_data"):
            await asyncio.Event().wait()

    async def starts_after_resync(tasks: TaskSet, states: dict[str, TaskState]) -> None:
        task = an_assignment("t1", spec=DATABASE)
        tasks.apply(assignments(1, task, specs=[DATABASE], complete=False))
        await asyncio.sleep(60)
        assert states["t1"] is TaskState.ACCEPTED
        tasks.apply(assignments(1, task, specs=[DATABASE]))
        await until(lambda: states["t1"] is TaskState.RUNNING)

    async def session_ends(tasks: TaskSet, states: dict[str, TaskState]) -> None:
        leaving = asyncio.create_task(until_it_is_over(tasks))
        await asyncio.sleep(1)
        leaving.cancel()
        await asyncio.wait([leaving])
        await starts_after_resync(tasks, states)
        assert host.states.load_leaving() == ()

    host = a_host()
    run_with_task_set(session_ends, host)
    killed = a_host()
    killed.states.save_leaving(("shop_data",))
    run_with_task_set(starts_after_resync, killed)


def test_finished_volume_move_is_removed_from_the_state_store() -> None:
    async def story(tasks: TaskSet, states: dict[str, TaskState]) -> None:
        async with tasks.volume_locks.lock_for_move("shop_data"):
            assert host.states.load_leaving() == ("shop_data",)
        assert host.states.load_leaving() == ()

    host = a_host()
    run_with_task_set(story, host)
