"""An update fails if its new version keeps answering nearly all visitors with 5xx. Nothing less holds it for long."""

from __future__ import annotations

import asyncio
from typing import NamedTuple

import pytest
from msgspec.structs import replace

from stackd.base.levels import FEATURE_LEVEL
from stackd.base.time import SECOND
from stackd.engine.admit.inputs import RaiseLevel, ReportTasks
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import ACTIVE, RolloutState
from stackd.ingress.traffic import TrafficReport
from stackd.manager.ingress.answer_judge import AnswerJudge
from stackd.spec.stack import FailureAction, UpdateOrder
from tests.support.builders.hazard_cases import stack
from tests.support.builders.live_manager import NODE, play
from tests.support.builders.spec import load
from tests.support.simulator.stacks import a_service, a_stack

UNHELD_SECONDS = 10
"""An update of one replica that nothing holds ends within this time."""


class Second(NamedTuple):
    """The answers of one task in one second."""

    good: int = 0
    failed: int = 0
    deliberate: int = 0


GOOD, BAD, SILENT = Second(good=10), Second(failed=10), Second()


class Site:
    """A service `shop_web` whose visitors get `answers[image](seconds since the release)`."""

    def __init__(self, manager, old, new):
        self.manager = manager
        self.answers = {"img:v1": old, "img:v2": new}
        self.released_at = manager.writer.deadline_time()

    @property
    def rollout(self):
        return self.manager.view.rollouts.get(self.manager.service().id)

    @property
    def elapsed(self):
        return (self.manager.writer.deadline_time() - self.released_at) / SECOND

    def running(self):
        view = self.manager.view
        tasks = (task for task in self.manager.tasks() if view.status_of(task.id).state is TaskState.RUNNING)
        return {task.id: view.specs[task.spec].spec.container.image for task in tasks}

    async def report(self):
        while True:
            answers = {task: self.answers[image](self.elapsed) for task, image in self.running().items()}
            counts = tuple(
                (task, (good, 0, 0, bad + meant)) for task, (good, bad, meant) in answers.items() if good + bad + meant
            )
            failed = tuple((task, second.failed) for task, second in answers.items() if second.failed)
            self.manager.writer.ingress_activity.record(TrafficReport(tasks=counts, failed=failed), (), self.manager.view)
            await asyncio.sleep(1)

    async def until_ended(self):
        await self.manager.until(lambda: self.rollout is not None and self.rollout.state not in ACTIVE)


def release(new, old=lambda _: GOOD, *, build=None, then=None, **service):
    """Release `img:v2` under traffic. Return the rollout, its seconds and the running images, or the result of `then`."""
    build = build or (lambda image: a_stack("shop", a_service(image=image, **service)))

    async def story(manager):
        await manager.submit(RaiseLevel(level=FEATURE_LEVEL))
        await manager.apply(build("img:v1"))
        await manager.settle()
        site = Site(manager, old, new)
        loops = [asyncio.create_task(loop) for loop in (site.report(), AnswerJudge(manager.writer).controller.run())]
        try:
            await asyncio.sleep(5)
            site.released_at = manager.writer.deadline_time()
            await manager.apply(build("img:v2"))
            if then is not None:
                return await then(site)
            await site.until_ended()
            return site.rollout, site.elapsed, sorted(site.running().values())
        finally:
            for loop in loops:
                loop.cancel()

    return play(story)


@pytest.mark.parametrize("order", list(UpdateOrder))
def test_version_that_keeps_answering_with_errors_is_rolled_back_after_a_minute(order):
    rollout, elapsed, images = release(lambda _: BAD, order=order, failure_action=FailureAction.ROLLBACK)
    assert (rollout.state, images) == (RolloutState.ROLLBACK_COMPLETED, ["img:v1"])
    assert (
        rollout.cause == "the new version answered 20 of its last 20 requests with 5xx, compared with 0 of 20 for the old one"
    )
    assert 60 < elapsed < 75


def test_held_update_replaces_no_further_replica_and_says_why():
    async def then(site):
        await asyncio.sleep(30)
        assert "waiting, because the new version answered" in site.rollout.message
        await site.until_ended()
        return site.rollout.state, sorted(site.running().values())

    assert release(lambda _: BAD, replicas=3, then=then) == (RolloutState.PAUSED, ["img:v1", "img:v1", "img:v2"])


@pytest.mark.parametrize(
    ("new", "old", "service"),
    [
        (lambda _: GOOD, lambda _: GOOD, {}),
        (lambda _: Second(good=3, failed=7), lambda _: GOOD, {}),
        (lambda _: Second(deliberate=10), lambda _: GOOD, {}),
        (lambda _: Second(failed=1), lambda _: GOOD, {}),
        (lambda _: BAD, lambda _: BAD, {}),
        (lambda _: BAD, lambda _: SILENT, {}),
        (lambda _: BAD, lambda _: GOOD, {"failure_action": FailureAction.CONTINUE}),
    ],
    ids=["good", "some paths", "deliberate", "handful", "old fails too", "old unknown", "continue"],
)
def test_update_is_not_delayed(new, old, service):
    rollout, elapsed, _ = release(new, old, **service)
    assert (rollout.state, elapsed < UNHELD_SECONDS) == (RolloutState.COMPLETED, True)


@pytest.mark.parametrize(("later", "ends_by"), [(GOOD, 28), (SILENT, 58)], ids=["works", "no more visitors"])
def test_errors_while_a_program_loads_fail_nothing(later, ends_by):
    rollout, elapsed, _ = release(lambda elapsed: BAD if elapsed < 20 else later)
    assert (rollout.state, 20 < elapsed < ends_by) == (RolloutState.COMPLETED, True)


def test_outage_that_reaches_the_old_tasks_too_fails_nothing():
    rollout, _, images = release(lambda _: BAD, lambda elapsed: BAD if elapsed > 10 else GOOD, replicas=2)
    assert (rollout.state, images) == (RolloutState.COMPLETED, ["img:v2"] * 2)


def test_failed_dependency_excuses_the_errors():
    def build(image):
        services = {"web": {"image": image, "depends_on": ["db"]}, "db": {"image": "db:1"}}
        return load(stack({}, services=services)).spec

    async def then(site):
        await site.manager.until(lambda: site.rollout is not None and bool(site.rollout.failing_answers))
        (database,) = site.manager.tasks("shop_db")
        failed = replace(site.manager.view.status_of(database.id), state=TaskState.FAILED)
        site.manager.node_works = False
        await site.manager.submit(ReportTasks(node_id=NODE, statuses=(failed,)))
        await asyncio.sleep(90)
        return site.rollout.failing_answers, site.rollout.cause

    assert release(lambda _: BAD, build=build, then=then) == ("", "")


def test_written_progress_deadline_is_the_allowance():
    def build(image):
        return load(stack({"image": image, "x-stackd": {"update": {"progress_deadline": "3m"}}})).spec

    rollout, elapsed, _ = release(lambda _: BAD, build=build)
    assert ("with 5xx" in rollout.cause, 180 < elapsed < 200) == (True, True)


def test_paused_update_recovers_only_once_its_tasks_answer():
    async def then(site):
        await asyncio.sleep(190)
        assert site.rollout.state is RolloutState.PAUSED
        await asyncio.sleep(20)
        return site.rollout.state

    assert release(lambda elapsed: BAD if elapsed < 200 else GOOD, then=then) is RolloutState.COMPLETED
