"""Tests of a source that deploys only what has been healthy in another (`--after`)."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from stackd.api.control.plans import PlanSourceRequest
from stackd.api.control.revisions import ROLLBACK_REVISION, RollbackRevisionRequest
from stackd.api.control.service import STATUS
from stackd.api.control.sources import (
    APPROVE_SOURCE,
    PUT_SOURCE,
    REMOVE_SOURCE,
    ApproveSourceRequest,
    PutSourceRequest,
    RemoveSourceRequest,
)
from stackd.api.rpc.method import Empty
from stackd.base.errors import StackdError
from stackd.base.time import MINUTE
from stackd.engine.admit.inputs import ReportTasks, ScaleService, StartRun, SuspendSource, UpdateNode
from stackd.engine.outcome.revisions import latest_revision
from stackd.engine.slots.releases.manifest_retention import REVISIONS_KEPT_WHOLE
from stackd.engine.state.model import ENTRY_LABEL
from stackd.engine.state.task_state import TaskState
from stackd.ingress.traffic import STATUS_CLASSES, TrafficReport
from stackd.manager.sources.promotion.failure_watch import PromotionWatch
from tests.support.builders.commits import FaultyNode
from tests.support.builders.live_manager import ANN, NODE, play
from tests.support.builders.planned_source import PAUSES, app
from tests.support.simulator.loop import VirtualClock, run
from tests.support.simulator.stacks import a_service, a_stack
from tests.unit.manager.sources.promotion.promotion_support import Pipeline

pytestmark = pytest.mark.slow

TESTED, NEWER = (f"sha256:{digit * 64}" for digit in "12")


def with_pipeline(story, **production):
    async def main(manager):
        await story(await Pipeline(manager).start(**production))

    play(main, FaultyNode())


def test_commit_is_promoted_to_production_after_the_waiting_time_and_status_shows_the_time_left():
    async def story(pipeline):
        commit = await pipeline.push("app:2")
        assert await pipeline.image_after(18.5) == "app:1"
        assert await pipeline.waits() == f"production: waits for staging ({commit[:8]}, 12 minutes left)"
        plan = await pipeline.production.plan()
        assert (plan.commit.id, plan.refused, plan.changes, "12 minutes left" in plan.deferred[0]) == (commit, "", True, True)
        assert (await pipeline.image_after(12), await pipeline.waits()) == ("app:2", "")

    with_pipeline(story)


def test_jump_of_the_leaders_clock_does_not_end_the_waiting_time():
    async def story(pipeline):
        await pipeline.push("app:2")
        pipeline.manager.writer._clock.drift = 600 * MINUTE
        assert await pipeline.image_after(15) == "app:1"
        assert await pipeline.image_after(16) == "app:2"

    with_pipeline(story)


def test_production_runs_the_digest_that_staging_ran_also_after_a_manual_change():
    async def story(pipeline):
        pipeline.manager.registry["app:2"] = TESTED
        await pipeline.push("app:2")
        pipeline.manager.registry["app:2"] = NEWER
        await pipeline.image_after(31)
        assert pipeline.container().digest == TESTED
        await pipeline.manager.apply(a_stack("shop", a_service(image="other:1")), adopt=True)
        await pipeline.production.sync(adopt=True)
        assert pipeline.container().digest == TESTED

    with_pipeline(story)


def test_a_failed_commit_is_never_promoted_but_the_one_that_passed_before_it_is():
    async def story(pipeline):
        await pipeline.push("app:2")
        await asyncio.sleep(31 * 60)
        commit = await pipeline.push("bad", PAUSES)
        pipeline.manager.node_works = False  # simulating the crash loop would only take time
        assert await pipeline.image_after(31) == "app:2"
        assert "failed there: shop-staging_web" in await pipeline.waits()
        assert await pipeline.approve_now(commit) == "promotion.untested"

    with_pipeline(story)


def test_commit_superseded_during_its_waiting_time_is_promoted_only_if_no_stack_changed():
    async def story(pipeline):
        await pipeline.push("app:2")
        await asyncio.sleep(20 * 60)
        await pipeline.push("app:3")
        assert await pipeline.image_after(20) == "app:1"
        await pipeline.push("app:3", notes="title: no stack")
        assert await pipeline.image_after(11) == "app:3"

    with_pipeline(story)


@pytest.mark.parametrize("event", ["crash", "change by hand"])
def test_promotion_waiting_time_restarts_after_staging_was_unhealthy(event):
    async def story(pipeline):
        manager, name = pipeline.manager, "shop-staging_web"
        await pipeline.push("app:2")
        await asyncio.sleep(20 * 60)
        if event == "crash":
            (running,) = (
                one for task in manager.tasks(name) if (one := manager.view.status_of(task.id)).state is TaskState.RUNNING
            )
            await manager.submit(ReportTasks(node_id=NODE, statuses=(replace(running, state=TaskState.FAILED),)))
        else:
            await manager.writer.execute(ScaleService(name=name, replicas=0, principal=ANN.principal, override=True))
            assert await pipeline.image_after(31) == "app:1"
            await pipeline.staging.sync()
        assert await pipeline.image_after(20) == "app:1"
        assert await pipeline.image_after(12) == "app:2"

    with_pipeline(story)


def test_rollback_on_staging_cancels_the_promotion_of_a_commit_but_never_rolls_back_production():
    async def story(pipeline):
        first = latest_revision(pipeline.manager.view, "staging").id
        await pipeline.push("app:2")
        assert await pipeline.image_after(31) == "app:2"
        await pipeline.push("app:3")
        await asyncio.sleep(31 * 60)
        assert await pipeline.call(ROLLBACK_REVISION, RollbackRevisionRequest(revision=first)) == ""
        assert (await pipeline.image_after(31), await pipeline.waits()) == ("app:2", "")

    with_pipeline(story)


def test_a_commit_that_was_rolled_back_in_production_is_not_promoted_again():
    async def story(pipeline):
        await pipeline.push("app:2")
        await pipeline.image_after(31)
        await pipeline.manager.settle()
        assert await pipeline.call(ROLLBACK_REVISION, RollbackRevisionRequest(source="production")) == ""
        assert await pipeline.image_after(31) == "app:1"
        await pipeline.push("app:3")
        assert await pipeline.image_after(31) == "app:3"

    with_pipeline(story)


def test_approve_now_promotes_a_fix_even_if_another_service_was_already_broken():
    async def story(pipeline):
        assert await pipeline.approve_now(await pipeline.push("app:2", mail=app("mail:1"))) == ""
        assert await pipeline.image_after(0) == "app:2"
        await pipeline.manager.settle()
        pipeline.manager.broken.add("mail:1")
        (task,) = pipeline.manager.tasks("mail-staging_web")
        failed = replace(pipeline.manager.view.status_of(task.id), state=TaskState.FAILED)
        await pipeline.manager.submit(ReportTasks(node_id=NODE, statuses=(failed,)))
        await asyncio.sleep(60)
        commit = await pipeline.push("app:3")
        assert "failed there: mail-staging_web" in await pipeline.waits()
        assert (await pipeline.approve_now(commit), await pipeline.image_after(0)) == ("", "app:3")

    with_pipeline(story)


def test_a_commit_with_a_skipped_stack_is_not_promoted():
    async def story(pipeline):
        with pytest.raises(StackdError, match="skipped stack new-staging"):
            await pipeline.push("app:2", **{"new": app(), "new.staging": "services: {web: {prots: []}}"})
        assert await pipeline.image_after(31) == "app:1"
        assert "not deployed there: new-staging" in await pipeline.waits()

    with_pipeline(story)


def test_image_digests_of_a_commit_to_promote_are_kept_through_many_other_deployments():
    async def story(pipeline):
        pipeline.manager.registry["app:2"] = TESTED
        await pipeline.push("app:2")
        pipeline.manager.registry["app:2"] = NEWER
        for number in range(REVISIONS_KEPT_WHOLE + 2):
            await pipeline.manager.apply(a_stack("other", a_service(image=f"other:{number}", replicas=0)))
        assert (await pipeline.image_after(31), pipeline.container().digest) == ("app:2", TESTED)

    with_pipeline(story)


def test_promotion_waiting_time_continues_after_a_leader_change():
    async def story():
        async with FaultyNode().running() as first:
            before = await Pipeline(first).start()
            await before.push("app:2")
            await asyncio.sleep(20 * 60)
        async with FaultyNode(first.log).running() as second:
            pipeline = Pipeline(second)
            pipeline.production.commits = before.staging.commits
            assert (await pipeline.image_after(9), await pipeline.image_after(2)) == ("app:1", "app:2")

    run(story())


def test_after_option_must_name_another_existing_git_source_which_then_cannot_be_removed():
    async def story(pipeline):
        requests = [
            PutSourceRequest(name="staging", after="production"),
            PutSourceRequest(name="staging", after="staging"),
            PutSourceRequest(name="staging", after_time_ns=1),
            PutSourceRequest(name="production", after="stagign"),
            PutSourceRequest(name="production", ref="release"),
        ]
        codes = [await pipeline.call(PUT_SOURCE, replace(one, git="https://git.test/ops.git")) for one in requests]
        assert codes == ["promotion.source.bad"] * len(requests)
        assert await pipeline.call(REMOVE_SOURCE, RemoveSourceRequest(name="staging")) == "promotion.followed"

    with_pipeline(story)


def test_a_branch_that_is_tried_on_staging_does_not_reach_production():
    async def story(pipeline):
        async def track(ref):
            return await pipeline.call(PUT_SOURCE, PutSourceRequest(name="staging", git="https://git.test/ops.git", ref=ref))

        async def suspend(**options):
            await pipeline.manager.writer.execute(SuspendSource(name="production", principal=ANN.principal, **options))

        assert await track("feature") == "promotion.followed"
        await suspend()
        assert await track("feature") == ""
        await pipeline.push("experiment")
        await asyncio.sleep(31 * 60)
        assert await track("") == ""
        await pipeline.push("app:2")
        await suspend(resume=True)
        assert (await pipeline.image_after(0), await pipeline.image_after(31)) == ("app:1", "app:2")

    with_pipeline(story)


async def watch(pipeline, seconds=10):
    """Let the leader look at staging's problems for a while."""
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(PromotionWatch(pipeline.manager.writer, VirtualClock()).follow(), seconds)


def a_job(image):
    return app(image, "deploy: {mode: replicated-job}, x-stackd: {run: by-hand}")


def a_site(image):
    return app(image, "x-stackd: {route: {host: '${STACKD_ENVIRONMENT}.test', port: 80, tls: off}}")


async def fail_a_run(pipeline):
    commit = await pipeline.push("app:2", other=a_job("bad"))
    await pipeline.manager.submit(StartRun(name="other-staging_web", principal=ANN.principal))
    return commit


async def answer_with_errors(pipeline):
    manager = pipeline.manager
    await manager.submit(UpdateNode(id=NODE, labels=((ENTRY_LABEL, "on"),), principal=ANN.principal))
    commit = await pipeline.push("app:2", other=a_site("site:1"))
    counts = tuple(57 * (status == "5xx") for status in STATUS_CLASSES)
    report = TrafficReport(routes=(("staging.test", counts),), tasks=((manager.tasks("other-staging_web")[0].id, counts),))
    manager.writer.ingress_activity.record(report, {"staging.test"}, manager.view)
    return commit


@pytest.mark.parametrize(
    ("fail", "fix", "words"), [(fail_a_run, a_job("job:2"), "last run"), (answer_with_errors, a_site("site:2"), "server error")]
)
def test_problem_on_staging_stops_the_clock_until_a_commit_changes_its_stack(fail, fix, words):
    async def story(pipeline):
        await fail(pipeline)
        await watch(pipeline)
        assert words in await pipeline.waits()
        await pipeline.push("app:3")
        await watch(pipeline)
        assert words in await pipeline.waits()
        await pipeline.push("app:3", other=fix)
        await watch(pipeline)
        problems = (await pipeline.manager.calls.call(STATUS, Empty(), ANN)).problems
        assert any(words in problem.what for problem in problems) == (fail is fail_a_run)  # errors end with their tasks
        assert await pipeline.image_after(31) == "app:3"

    with_pipeline(story)


def test_commit_with_a_problem_on_staging_is_promoted_only_by_approve_now():
    async def story(pipeline):
        commit = await fail_a_run(pipeline)
        await watch(pipeline)
        assert await pipeline.image_after(31) == "app:1"
        assert (await pipeline.approve_now(commit), await pipeline.image_after(0)) == ("", "app:2")

    with_pipeline(story)


def test_chosen_commit_is_promoted_with_its_tested_build_although_a_newer_one_has_passed() -> None:
    async def story(manager) -> None:
        async def approve(commit):
            return await pipeline.call(APPROVE_SOURCE, ApproveSourceRequest(name="production", commit=commit))

        pipeline = await Pipeline(manager).start(needs_approval=True)
        older = latest_revision(manager.view, "staging").label
        manager.registry["app:2"] = TESTED
        chosen = await pipeline.push("app:2")
        await pipeline.image_after(31)
        untested, newest = await pipeline.push("app:3"), await pipeline.push("app:4")
        await pipeline.image_after(31)
        manager.registry["app:2"] = NEWER
        plan = await pipeline.production.planner.plan(PlanSourceRequest(source="production", commit=chosen), values=True)
        assert plan.deferred == ("the commit is waiting for approval; run `stackd approve production` to deploy it",)
        assert (await approve(untested), await approve(chosen)) == ("source.stale", "")
        assert (await pipeline.image_after(0), pipeline.container().digest) == ("app:2", TESTED)
        assert await pipeline.image_after(1) == "app:2"
        assert (await approve(older), await approve(newest)) == ("source.stale", "")
        assert await pipeline.image_after(0) == "app:4"

    play(story)
