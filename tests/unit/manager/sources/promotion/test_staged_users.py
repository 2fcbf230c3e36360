"""A needed stack's change is promoted only after it has run on staging beside healthy users."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from stackd.engine.admit.inputs import ReportTasks, UpdateNode
from stackd.engine.state.model import ENTRY_LABEL
from stackd.engine.state.task_state import TaskState
from stackd.ingress.traffic import STATUS_CLASSES, TrafficReport
from stackd.manager.sources.promotion.failure_watch import PromotionWatch
from tests.support.builders.live_manager import ANN, NODE
from tests.support.builders.ordered_stacks import with_ordered_environments
from tests.support.builders.planned_source import app
from tests.support.simulator.loop import VirtualClock
from tests.unit.manager.sources.promotion.stack_promotion_support import BY_STACK

pytestmark = pytest.mark.slow

NEEDS = "stacks: {shop: {needs: [blog]}}\n"
LONG = 150


async def with_own_shop(teams, more: str = "") -> None:
    """Give each environment's shop its own image, so that one can fail alone."""
    await teams.push({"shop.yaml": app("shop:${STACKD_ENVIRONMENT}", more)})
    assert await teams.released(LONG) == {"shop": "shop:production"}


async def break_shop(teams) -> None:
    manager = teams.manager
    manager.broken.add("shop:staging")
    statuses = (manager.view.statuses[task.id] for task in manager.tasks("shop-staging_web"))
    failed = tuple(
        replace(status, state=TaskState.FAILED, exit_code=1) for status in statuses if status.state is TaskState.RUNNING
    )
    await manager.submit(ReportTasks(node_id=NODE, statuses=failed))
    await asyncio.sleep(30)


async def blog_of(teams, seconds: float = LONG) -> str:
    return (await teams.released(seconds)).get("blog", "v1")


@pytest.mark.parametrize("is_indirect", [False, True])
def test_change_that_breaks_a_user_waits_until_that_has_been_healthy_for_the_whole_time(is_indirect):
    async def story(teams):
        if is_indirect:
            await teams.push({".stackd.yaml": BY_STACK + "stacks: {shop: {needs: [api]}, api: {needs: [blog]}}"}, api="v1")
        await with_own_shop(teams)
        await teams.push(blog="v2")
        await break_shop(teams)
        assert await blog_of(teams) == "v1"
        assert "shop-staging, which needs it, is failing" in (await teams.waits())["blog"]
        await teams.push(blog="v3")
        assert await blog_of(teams) == "v1", "a second change doesn't make the failure an old one"
        teams.manager.broken.clear()
        await teams.manager.until(lambda: not teams.manager.view.candidates["production/blog"].unready)
        assert await blog_of(teams, 50) == "v1"
        assert await blog_of(teams, 60) == "v3"

    with_ordered_environments(story, NEEDS)


@pytest.mark.parametrize(("settings", "is_old"), [(NEEDS, True), ("", False)], ids=["broken before", "no user"])
def test_user_that_was_broken_before_blocks_nothing_and_neither_does_another_stack(settings, is_old):
    async def story(teams):
        await with_own_shop(teams)
        if is_old:
            await break_shop(teams)
        await teams.push(blog="v2")
        await break_shop(teams)
        assert await blog_of(teams, 60) == "v2"

    with_ordered_environments(story, settings)


def test_user_that_has_never_worked_blocks_nothing():
    async def story(teams):
        await teams.push({".stackd.yaml": BY_STACK + "stacks: {wiki: {needs: [blog]}}"}, blog="v2", wiki="bad")
        assert await blog_of(teams) == "v2"

    with_ordered_environments(story, NEEDS)


def test_approve_now_promotes_a_change_beside_a_failing_user():
    async def story(teams):
        await with_own_shop(teams)
        await teams.push(blog="v2")
        await break_shop(teams)
        await teams.approve("blog", now=True)
        assert await blog_of(teams, 45) == "v2"

    with_ordered_environments(story, NEEDS)


def test_change_waits_for_a_user_that_is_still_rolling_out():
    async def story(teams):
        slow = app("v2", "deploy: {replicas: 2, update_config: {monitor: 2m}}")
        await teams.push({"shop.yaml": slow}, blog="v2")
        assert await blog_of(teams, 100) == "v1"
        assert "is needed by shop-staging, which is still rolling out" in (await teams.waits())["blog"]
        assert await blog_of(teams, 2 * LONG) == "v2"

    with_ordered_environments(story, NEEDS)


def test_change_waits_as_long_as_a_users_health_check_takes_to_fail():
    async def story(teams):
        await with_own_shop(teams, "healthcheck: {test: [CMD, 'true'], interval: 30s, retries: 3}")
        await teams.push(blog="v2")
        assert await blog_of(teams, 95) == "v1"
        assert await blog_of(teams, 60) == "v2"

    with_ordered_environments(story, NEEDS)


@pytest.mark.parametrize(("is_old", "image"), [(False, "v1"), (True, "v2")], ids=["new", "old"])
def test_only_new_server_errors_of_a_user_stop_the_clock(is_old, image):
    async def story(teams):
        manager = teams.manager

        def answer_with_errors():
            counts = tuple(57 * (status == "5xx") for status in STATUS_CLASSES)
            task = max(manager.tasks("shop-staging_web"), key=lambda task: task.created_at)
            report = TrafficReport(routes=(("staging.test", counts),), tasks=((task.id, counts),))
            manager.writer.ingress_activity.record(report, {"staging.test"}, manager.view)

        await manager.submit(UpdateNode(id=NODE, labels=((ENTRY_LABEL, "on"),), principal=ANN.principal))
        await with_own_shop(teams, "x-stackd: {route: {host: '${STACKD_ENVIRONMENT}.test', port: 80, tls: off}}")
        if is_old:
            answer_with_errors()
        await teams.push(blog="v2")
        watching = asyncio.create_task(PromotionWatch(manager.writer, VirtualClock()).follow())
        await asyncio.sleep(5)
        answer_with_errors()
        assert await blog_of(teams, 90) == image
        watching.cancel()

    with_ordered_environments(story, NEEDS)
