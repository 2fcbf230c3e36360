"""What does and doesn't have to wait while a source needs approvals."""

from __future__ import annotations

import asyncio
from datetime import UTC, datetime, timedelta

import pytest

from stackd.api.control.sources import APPROVE_SOURCE, SOURCES, ApproveSourceRequest
from stackd.api.rpc.method import Empty
from stackd.base.errors import StackdError
from stackd.base.time import SECOND
from stackd.engine.admit.inputs import ScaleService
from tests.support.builders.live_manager import ANN, play
from tests.support.builders.planned_source import PlannedSource, app

FILES = {
    "shop.yaml": app(more="secrets: [key], volumes: ['./site:/site:ro']") + "secrets: {key: {file: key.txt}}",
    "key.txt": "one",
    "site/index.html": "one",
    "blog.yaml": app("blog:1"),
}


async def awaits(source):
    return (await source.manager.calls.call(SOURCES, Empty(), ANN)).items[0].awaits


async def approve(source, files):
    await source.push(files)
    await source.manager.calls.call(APPROVE_SOURCE, ApproveSourceRequest(name="main", commit=await awaits(source)), ANN)
    await source.push({})


@pytest.mark.parametrize(
    "change",
    [
        {"blog.yaml": app("blog:2")},
        {"blog.yaml": None},
        {"key.txt": "two"},
        {"site/index.html": "two"},
        {".stackd.yaml": "on_failure: revert"},
    ],
)
def test_commit_needs_approval_only_if_it_differs_from_the_deployed_one(change):
    async def story(manager):
        source = await PlannedSource(manager).add(needs_approval=True)
        await approve(source, FILES)
        await source.push({"README.md": "one"})
        assert not await awaits(source)
        await source.push(change)
        await source.push({"README.md": "two"})
        assert await awaits(source)
        await source.push({path: FILES.get(path) for path in change})
        assert not await awaits(source)

    play(story)


def test_return_to_an_earlier_approved_commit_needs_approval():
    async def story(manager):
        source = await PlannedSource(manager).add(needs_approval=True)
        await approve(source, FILES)
        await approve(source, {"blog.yaml": app("blog:2")})
        await source.push(FILES)
        assert await awaits(source)

    play(story)


def test_refused_stack_does_not_make_an_equal_commit_need_approval():
    async def story(manager):
        source = await PlannedSource(manager).add(needs_approval=True)
        refused = app(more="secrets: [nowhere]") + "secrets: {nowhere: {external: true}}"
        with pytest.raises(StackdError, match="skipped stack mail"):
            await approve(source, FILES | {".stackd.yaml": "on_error: skip-stack", "mail.yaml": refused})
        with pytest.raises(StackdError, match="skipped stack mail"):
            await source.push({"README.md": "one"})
        assert not await awaits(source)

    play(story)


@pytest.mark.parametrize("by_source", [True, False])
@pytest.mark.parametrize("stack", ["shop", "blog"])
def test_sync_undoes_a_manual_change_while_a_commit_awaits_approval(by_source, stack):
    async def story(manager):
        source = await PlannedSource(manager).add(needs_approval=by_source)
        await approve(source, FILES | ({} if by_source else {".stackd.yaml": "approval: manual"}))
        await source.push({"blog.yaml": app("blog:2")})
        await manager.writer.execute(ScaleService(name=f"{stack}_web", replicas=0, principal=ANN.principal, override=True))
        await source.sync(force=False)
        assert manager.service(f"{stack}_web").override
        await source.push({})
        assert (manager.service(f"{stack}_web").settings.replicas, manager.service(f"{stack}_web").override) == (1, False)
        assert (source.images()["blog"], len(manager.view.revisions), bool(await awaits(source))) == ("blog:1", 1, True)

    play(story)


@pytest.mark.parametrize(("stack", "deployed"), [("blog", {"shop": "app:1", "blog": "app:2"}), ("shop", {})])
def test_stack_that_waits_for_its_window_stays_approved_until_it_changes(stack, deployed):
    async def story(manager):
        source = await PlannedSource(manager).add()
        opens = datetime.fromtimestamp(manager.view.now / SECOND, UTC) + timedelta(minutes=10)
        window = f"{{from: '{opens:%H:%M}', to: '{opens + timedelta(hours=1):%H:%M}'}}"
        settings = f"stacks: {{shop: {{approval: manual, windows: [{window}]}}}}"
        await approve(source, {".stackd.yaml": settings, "shop.yaml": app()})
        await source.push({f"{stack}.yaml": app("app:2")})
        await asyncio.sleep(11 * 60)
        await source.sync()
        assert source.images() == deployed

    play(story)
