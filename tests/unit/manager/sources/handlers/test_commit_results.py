"""The result of one commit, when others come before and after it."""

from __future__ import annotations

import asyncio
import contextlib

import pytest

from stackd.api.control.commits import CommitResultRequest
from stackd.api.control.revisions import ROLLBACK_REVISION, RollbackRevisionRequest
from stackd.base.errors import NotFound, StackdError
from stackd.manager.ingress.canary_judge import CanaryJudge
from stackd.manager.sources.handlers.commit_results import CommitHandlers
from tests.support.builders.commits import FaultyNode
from tests.support.builders.live_manager import ANN, play
from tests.support.builders.planned_source import PAUSES, PlannedSource, app
from tests.unit.manager.sources.promotion.promotion_support import Pipeline
from tests.unit.manager.sources.promotion.stack_promotion_support import BY_COMMIT, BY_STACK, Teams, with_teams


async def commit(source, stack):
    source.commit({"shop.yaml": stack, "log": str(len(source.commits))})
    return (await source.snapshot()).label


async def result(source, label):
    request = CommitResultRequest(source=source.name, commit=label[:10])
    return await CommitHandlers(source.manager.writer, source.planner).commit_result(request, ANN)


@pytest.mark.parametrize("was_started", [False, True])
@pytest.mark.parametrize(
    ("later", "state"),
    [
        (app("app:2", "environment: {A: a, B: b}"), "converged"),
        (app("app:2"), "superseded"),
        (app("app:3", "environment: {A: a}"), "superseded"),
        (app("app:1"), "superseded"),
    ],
)
def test_overtaken_commit_succeeds_only_through_a_descendant_with_all_its_changes(later, state, was_started):
    async def story(manager):
        source = await PlannedSource(manager).add()
        await source.push({"shop.yaml": app()})
        ours = await commit(source, app("app:2", "environment: {A: a}"))
        assert (await result(source, ours)).state == "pending"
        if was_started:
            await source.sync()
        theirs = await commit(source, later)
        await source.sync()
        assert (await result(source, ours)).state != "converged"
        await asyncio.sleep(60)
        found = await result(source, ours)
        assert (found.commit, found.state, found.included_in) == (ours, state, theirs if state == "converged" else "")

    play(story)


def test_each_commit_keeps_its_own_result_whatever_follows():
    async def story(manager):
        source = await PlannedSource(manager).add(reverts=True)
        commits = []
        for stack in (app(), app("bad"), app("app:2"), "services: ["):
            commits.append(await commit(source, stack))
            with contextlib.suppress(StackdError):
                await source.sync()
            await asyncio.sleep(120)
        assert [(await result(source, one)).state for one in commits] == ["converged", "rolled_back", "converged", "refused"]
        with pytest.raises(NotFound):
            await result(source, "0" * 40)

    play(story, FaultyNode())


def test_production_waits_through_the_promotion_and_stops_at_an_approval_or_a_failure_on_staging():
    async def story(manager):
        pipeline = await Pipeline(manager).start(needs_approval=True)
        good = await pipeline.push("app:2")
        found = await result(pipeline.production, good)
        assert (found.state, "waiting for staging" in found.message) == ("pending", True)
        await pipeline.image_after(31)
        bad = await pipeline.push("bad")
        await asyncio.sleep(60)
        assert [(await result(pipeline.production, one)).state for one in (good, bad)] == ["blocked", "rolled_back"]
        assert "waiting for approval; run `stackd approve production`" in (await result(pipeline.production, good)).message

    play(story, FaultyNode())


def test_commit_that_staging_has_only_begun_is_not_said_to_have_passed():
    async def story(manager):
        teams = Teams(manager)
        await teams.staging.add(environment="staging", suffix="-staging")
        await teams.production.add(environment="production", after="staging")
        teams.staging.commit({".stackd.yaml": BY_STACK})
        begun = await commit(teams.staging, app())
        await teams.staging.sync()
        found = await result(teams.production, begun)
        assert (found.state, found.message) == ("pending", "waiting for staging")

    play(story)


def test_waiting_canary_is_named_and_aborting_it_rolls_the_commit_back():
    async def story(manager):
        source = await PlannedSource(manager).add()
        await source.push({"shop.yaml": app()})
        ours = await commit(source, app("app:2", "x-stackd: {update: {canary: {time: 5s, then: wait}}}"))
        await source.sync()
        judging = asyncio.create_task(CanaryJudge(manager.writer).controller.reconcile())
        await asyncio.sleep(60)
        judging.cancel()
        found = await result(source, ours)
        assert (found.state, found.message) == (
            "rolling",
            "0 of 1 services converged; canary of shop_web is waiting for a decision",
        )
        await manager.calls.call(ROLLBACK_REVISION, RollbackRevisionRequest(source="main"), ANN)
        assert (await result(source, ours)).state == "rolled_back"

    play(story)


@pytest.mark.parametrize(("settings", "states"), [(BY_STACK, ("pending", "converged")), (BY_COMMIT, ("failed", "failed"))])
def test_failure_of_a_neighbour_on_staging_counts_only_if_whole_commits_are_promoted(settings, states):
    async def story(teams):
        theirs = await teams.push({"blog.yaml": app("bad", PAUSES)})
        found = await result(teams.production, theirs)
        assert (found.state, found.evidence[0].last_lines) == ("failed", ("no such table",))
        ours = await teams.push(shop="v2")
        for state in states:
            assert (await result(teams.production, ours)).state == state
            await teams.released()
        assert (await result(teams.production, theirs)).state == "failed"

    with_teams(story, settings)
