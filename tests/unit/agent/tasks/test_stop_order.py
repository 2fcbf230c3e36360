"""A database waits for the dependents on its node that stop at the same time."""

import asyncio

import pytest
from msgspec.structs import replace

from stackd.engine.state.task_state import TaskState
from tests.support.builders.agent import a_spec, an_assignment, assignments, desiring, until
from tests.unit.agent.volumes.volume_locks_support import run_with_task_set

QUICK, SLOW = a_spec("img:stops-in-2s"), a_spec("img:stops-in-8s")
DB = replace(an_assignment("db", spec=QUICK), service="shop_db")
WORKER = replace(an_assignment("worker", spec=SLOW), service="shop_worker", stops_before=("shop_db",))


def play(story, db=DB):
    async def start(tasks, states):
        tasks.apply(assignments(1, db, WORKER, specs=[QUICK, SLOW]))
        await until(lambda: list(states.values()) == [TaskState.RUNNING] * 2)
        await story(tasks, lambda: {runner.assignment.id for runner in tasks.started()})

    run_with_task_set(start)


@pytest.mark.parametrize("is_host_stopping", [True, False])
def test_database_outlasts_its_stopping_dependent(is_host_stopping):
    async def story(tasks, running):
        if is_host_stopping:
            tasks.stop_for_host()
        else:
            tasks.apply(assignments(2, desiring(DB, TaskState.SHUTDOWN), desiring(WORKER, TaskState.SHUTDOWN)))
        await until(lambda: len(running()) < 2)
        assert running() == {"db"}
        await until(lambda: not running(), 3)

    play(story)


def test_database_does_not_wait_for_a_dependent_that_stays():
    async def story(tasks, running):
        tasks.apply(assignments(2, desiring(DB, TaskState.SHUTDOWN)))
        await asyncio.sleep(3)
        assert running() == {"worker"}

    play(story)


def test_versions_with_opposite_orders_do_not_wait_for_each_other():
    async def story(tasks, running):
        tasks.stop_for_host()
        await until(lambda: not running(), 9)

    play(story, replace(DB, stops_before=("shop_worker",)))


def test_successor_starts_when_the_task_in_its_slot_has_stopped():
    async def story(tasks, running):
        tasks.apply(assignments(2, desiring(WORKER, TaskState.SHUTDOWN), replace(WORKER, id="next")))
        await asyncio.sleep(7)
        assert running() == {"db", "worker"}
        await until(lambda: running() == {"db", "next"}, 3)

    play(story)
