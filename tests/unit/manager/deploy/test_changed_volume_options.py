"""Changed options of a volume stop a change only if a node has that volume with others."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from stackd.base.errors import StackdError
from stackd.engine.admit.inputs import ReportTasks
from stackd.engine.state.task_state import TaskState
from tests.support.builders.hazard_cases import set_up, stack, stops_of
from tests.support.builders.live_manager import NODE, play
from tests.support.builders.planned_source import PlannedSource


def on_server(address, **keys):
    return {"driver_opts": {"type": "nfs", "o": f"addr={address}", "device": ":/files"}, **keys}


def shop(volume, **service):
    return stack({"volumes": ["files:/files"], **service}, volumes={"files": volume})


@pytest.mark.parametrize(
    ("before", "after", "stops"),
    [
        (shop(on_server("10.0.0.1")), shop(on_server("10.0.0.2")), True),
        (shop({}), shop(on_server("10.0.0.2")), True),
        (shop(on_server("10.0.0.1")), shop(on_server("10.0.0.1"), image="web:2"), False),
        (shop(on_server("10.0.0.1")), shop(on_server("10.0.0.2", name="shop_files-2")), False),
        (shop(on_server("10.0.0.1")), shop({"external": True, "name": "shop_files"}), False),
        (shop(on_server("10.0.0.1"), scale=0), shop(on_server("10.0.0.2")), False),
    ],
)
def test_options_cannot_change_under_the_same_name(before, after, stops):
    async def story(manager):
        await set_up(manager)
        await stops_of(manager, before)
        await manager.settle()
        assert await stops_of(manager, after) == ["volume.changed_options"] * stops

    play(story)


def test_options_that_never_applied_may_be_taken_back():
    async def story(manager):
        await set_up(manager)
        await stops_of(manager, shop(on_server("10.0.0.2")))
        await manager.settle()
        (task,) = manager.tasks()
        status = replace(manager.view.status_of(task.id), state=TaskState.FAILED, mismatched_volumes=("shop_files",))
        await manager.submit(ReportTasks(node_id=NODE, statuses=(status,)))
        assert await stops_of(manager, shop(on_server("10.0.0.1"))) == []

    play(story)


def test_a_commit_that_returns_to_earlier_options_is_checked_like_any_other():
    async def story(manager):
        source = await PlannedSource(manager).add()
        earlier = {"shop.yaml": shop(on_server("10.0.0.1"), scale=0)}
        await source.push(earlier)
        await source.push({"shop.yaml": shop(on_server("10.0.0.2"))})
        with pytest.raises(StackdError, match="driver_opts of volume shop_files have changed"):
            await source.push(earlier)

    play(story)
