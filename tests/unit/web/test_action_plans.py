"""Tests that the plan of each dashboard action says what the action does, and goes stale with it."""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from stackd.api.control.plans import PLAN_SOURCE
from stackd.base.errors import StackdError
from stackd.web.action_plans import plan_action
from stackd.web.actions import ACTIONS, ActionParams
from tests.support.builders.live_manager import ANN, play
from tests.support.builders.planned_source import PlannedSource, app

PARAMS = ActionParams(service="shop_web", source="main", node="host1", value=3)


async def two_releases(manager):
    """Return a source that has deployed two releases, and a client of its cluster."""
    source = await PlannedSource(manager).add()
    for image in ("app:1", "app:2"):
        await source.push({"shop.yaml": app(image)})

    def call(method, request):
        return source.planner.plan(request, values=True) if method is PLAN_SOURCE else manager.calls.call(method, request, ANN)

    return source, SimpleNamespace(call=call)


@pytest.mark.parametrize(
    ("action", "line"),
    [
        ("scale", "tasks: 2 started, 0 stopped"),
        ("restart", "downtime"),
        ("rollback", "image: app:2 -> app:1"),
        ("revision", "~ shop_web image: app:2 -> app:1"),
        ("stop", "tasks: 0 started, 1 stopped"),
        ("drain", "tasks: 0 started, 1 stopped"),
    ],
)
def test_plan_shows_the_effect_and_goes_stale_only_with_another_release(action, line):
    async def story(manager):
        source, cluster = await two_releases(manager)
        plan = await plan_action(cluster, action, PARAMS)
        assert line in "\n".join(plan.lines)
        assert await plan_action(cluster, action, PARAMS) == plan
        await source.push({"shop.yaml": app("app:3")})
        assert (await plan_action(cluster, action, PARAMS)).digest != plan.digest

    play(story)


def test_every_action_has_a_plan_and_planning_changes_nothing():
    async def story(manager):
        source, cluster = await two_releases(manager)
        source.commit({"shop.yaml": None, "README.md": "empty"})
        version = manager.view.version
        plans = {action: await plan_action(cluster, action, PARAMS) for action in ACTIONS}
        assert all(plan.digest for plan in plans.values())
        assert [action for action, plan in plans.items() if "- remove stack shop" in plan.lines] == ["prune"]
        assert plans["pause"].lines[0].startswith("refused: ")
        assert manager.view.version == version

    play(story)


def test_manager_refuses_a_rollback_if_a_release_arrives_after_the_last_plan():
    async def story(manager):
        source, cluster = await two_releases(manager)
        plan = await plan_action(cluster, "revision", PARAMS)
        await source.push({"shop.yaml": app("app:3")})
        with pytest.raises(StackdError):
            await cluster.call(*ACTIONS["revision"](replace(PARAMS, plan=plan.digest)))
        plan = await plan_action(cluster, "revision", PARAMS)
        assert (await cluster.call(*ACTIONS["revision"](replace(PARAMS, plan=plan.digest)))).changed

    play(story)
