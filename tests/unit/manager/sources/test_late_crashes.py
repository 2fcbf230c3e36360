"""A commit doesn't succeed while the history still awaits, or has failed, a stack that crashed after its monitor period."""

import asyncio

import pytest
from msgspec.structs import replace

from stackd.engine.admit.inputs import ReportTasks
from stackd.engine.state.task_state import TaskState
from tests.support.builders.live_manager import NODE
from tests.support.builders.planned_source import PAUSES, app

pytestmark = pytest.mark.slow

SLOW = "deploy: {update_config: {monitor: 60s}}"


async def crash_shop(manager):
    view = manager.view
    tasks = view.each_task_of_service(view.service_named("shop_web").id)
    running = [status for task in tasks if (status := view.status_of(task.id)).state is TaskState.RUNNING]
    await manager.submit(ReportTasks(node_id=NODE, statuses=tuple(replace(one, state=TaskState.FAILED) for one in running)))


@pytest.mark.parametrize("crashes_at", [30, 60], ids=["early", "just before the other has converged"])
@pytest.mark.parametrize(
    ("keys", "recovers", "code", "state"),
    [("", True, 0, "converged"), (PAUSES, False, 5, "failed"), ("", False, 6, "rolled_back")],
)
def test_a_commit_agrees_with_the_history_if_a_stack_crashes_while_another_updates(
    tell, crashes_at, keys, recovers, code, state
):
    async def story(team):
        commit = await team.commit(shop=app("app:2", keys), blog=app("app:3", SLOW))
        waiting = asyncio.ensure_future(team.wait(commit, code, "--timeout 0"))
        await asyncio.sleep(crashes_at)
        if not recovers:
            team.manager.broken.add("app:2")
        await crash_shop(team.manager)
        await waiting
        history = (await team.read("history"))["items"]
        assert [row["ending"]["state"] for row in history if row["commit"] == commit and not row["back_from"]] == [state]

    tell(story)
