"""A task is prepared again if its predecessor has left data in an anonymous volume since."""

from itertools import chain, repeat

import pytest
from msgspec.structs import replace

from stackd.engine.state.task_state import TaskState
from tests.support.builders.agent import a_host, a_spec, an_assignment, assignments, until
from tests.support.simulator.executor import FakeController
from tests.unit.agent.volumes.volume_locks_support import run_with_task_set


@pytest.mark.parametrize(
    ("answers", "state", "starts"),
    [(chain([True, True], repeat(False)), TaskState.RUNNING, 1), (repeat(True), TaskState.REJECTED, 0)],
    ids=["gets it", "never gets it"],
)
def test_task_starts_only_with_the_volume_of_its_replica(monkeypatch, answers, state, starts):
    async def lacks_kept_volume(_controller):
        return next(answers)

    async def story(tasks, states):
        tasks.apply(assignments(1, replace(an_assignment("db", spec=spec), is_single=True), specs=[spec]))
        await until(lambda: states.get("db") is state)
        assert host.starts.total() == starts

    monkeypatch.setattr(FakeController, "lacks_kept_volume", lacks_kept_volume)
    host, spec = a_host(), a_spec("img:v1")
    run_with_task_set(story, host)
