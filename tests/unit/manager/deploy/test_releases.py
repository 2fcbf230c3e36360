"""Tests of rolling back and reverting one stack of a source, and of how long that holds."""

from __future__ import annotations

import pytest

from stackd.api.control.releases import PREVIEW_STACK_ROLLBACK, RELEASES, ROLLBACK_STACK, ReleasesRequest, RollbackStackRequest
from stackd.api.control.revisions import ROLLBACK_REVISION, RollbackRevisionRequest
from stackd.api.control.service import STATUS
from stackd.api.rpc.method import Empty
from stackd.base.errors import StackdError
from stackd.engine.admit.inputs import PutUser, ScaleService, SuspendSource
from stackd.engine.state.values import SYSTEM
from stackd.manager.images.retention import retained_images
from stackd.manager.sources.options import POLL
from stackd.manager.sources.watching.controller import active_sources
from tests.support.builders.commits import Repository
from tests.support.builders.live_manager import ANN, play
from tests.unit.manager.auth.stack_limits_support import CI, DENIED


async def three_commits(manager):
    repository = Repository(manager)
    await repository.follow()
    await repository.push("aaaa1111", shop="v1", blog="b1")
    await repository.push("bbbb2222", shop="v2", blog="b1")
    await repository.push("cccc3333", shop="v2", blog="b2")
    return repository


async def roll_back(repository, stack="shop", **fields):
    done = await repository.manager.calls.call(ROLLBACK_STACK, RollbackStackRequest(stack=stack, **fields), ANN)
    await repository.manager.until(repository.converged)
    return done


def test_rollback_of_a_stack_holds_until_its_own_definition_changes():
    async def story(manager):
        repository = await three_commits(manager)
        done = await roll_back(repository)
        assert (done.revision.commit, done.left, done.revision.stacks) == ("aaaa1111", "bbbb2222", ("shop",))
        await repository.poll()
        assert (repository.images(), len(manager.view.revisions)) == ({"shop_web": "v1", "blog_web": "b2"}, 4)
        await manager.submit(ScaleService(name="shop_web", replicas=7, principal=SYSTEM, override=True))
        await repository.push("dddd4444", shop="v2", blog="b3")
        assert repository.images() == {"shop_web": "v1", "blog_web": "b3"}
        assert manager.view.service_named("shop_web").settings.replicas == 1
        releases = (await manager.calls.call(RELEASES, ReleasesRequest(stack="shop"), ANN)).items
        assert [(one.number, one.images["web"], one.restores, one.is_held) for one in releases] == [
            (3, "v1", 1, False),
            (2, "v2", 0, True),
            (1, "v1", 0, False),
        ]
        assert "blog" not in repr(releases)
        for label, image in (("eeee5555", "v1"), ("ffff6666", "v2")):
            await repository.push(label, shop=image, blog="b3")
            assert repository.images()["shop_web"] == image

    play(story)


def test_command_in_the_status_retries_only_that_stack():
    async def story(manager):
        repository = await three_commits(manager)
        await roll_back(repository)
        await roll_back(repository, "blog")
        status = await manager.calls.call(STATUS, Empty(), ANN)
        assert status.sync == "out-of-sync"
        assert "`stackd sync main --stack shop --retry`" in next(
            one.other_steps[0] for one in status.problems if one.stack == "shop"
        )
        await roll_back(repository, to="2")
        await repository.poll()
        assert repository.images() == {"shop_web": "v2", "blog_web": "b1"}
        assert (await manager.calls.call(STATUS, Empty(), ANN)).sources[0].held_stacks == ("blog",)

    play(story)


def test_repeated_rollbacks_go_further_back_and_pass_over_what_was_rejected():
    async def story(manager):
        repository = await three_commits(manager)
        await repository.push("dddd4444", shop="v3", blog="b2")
        await roll_back(repository)
        await repository.push("eeee5555", shop="v4", blog="b2")
        for image in ("v2", "v1"):
            await roll_back(repository)
            await repository.poll()
            assert repository.images()["shop_web"] == image
        with pytest.raises(StackdError, match="no earlier release that worked"):
            await roll_back(repository)
        await roll_back(repository, to="dddd")
        assert repository.images()["shop_web"] == "v3"

    play(story)


@pytest.mark.parametrize(
    ("fields", "code"),
    [({"stack": "none"}, "stack.unknown"), ({"to": "cccc"}, "release.unknown"), ({"latest": "shop/1"}, "revision.stale")],
)
def test_bad_request_changes_nothing(fields, code):
    async def story(manager):
        repository = await three_commits(manager)
        with pytest.raises(StackdError) as refused:
            await roll_back(repository, **fields)
        assert (refused.value.code, len(manager.view.revisions)) == (code, 3)

    play(story)


def test_busy_neighbour_neither_outdates_a_preview_nor_evicts_releases_and_images(monkeypatch):
    monkeypatch.setattr("stackd.engine.slots.releases.manifest_retention.KEPT_BYTES", 0)
    monkeypatch.setattr("stackd.engine.outcome.revisions.REVISIONS_KEPT", 1)

    async def story(manager):
        repository = await three_commits(manager)
        await repository.push("dddd4444", shop="v3", blog="b2")
        preview = await manager.calls.call(PREVIEW_STACK_ROLLBACK, RollbackStackRequest(stack="shop"), ANN)
        for number in range(3, 9):
            await repository.push(f"blog{number}", shop="v3", blog=f"b{number}")
        assert [one.number for one in manager.view.stored_releases("blog")] == [6, 7, 8]
        assert any("v1" in name for name in retained_images(manager.view))
        await roll_back(repository, latest=preview.latest)
        await roll_back(repository)
        assert repository.images() == {"shop_web": "v1", "blog_web": "b8"}

    play(story)


def test_rollback_of_a_source_passes_over_commits_that_changed_nothing_and_outlasts_them():
    async def story(manager):
        repository = await three_commits(manager)
        await repository.push("readme11", shop="v2", blog="b2")
        await manager.calls.call(ROLLBACK_REVISION, RollbackRevisionRequest(), ANN)
        await repository.push("readme22", shop="v2", blog="b2")
        assert repository.images() == {"shop_web": "v2", "blog_web": "b1"}

    play(story)


def test_limited_user_rolls_back_and_sees_only_its_own_stack():
    async def story(manager):
        repository = await three_commits(manager)
        await manager.submit(PutUser(name="ci", role=CI.role, principal=SYSTEM, limit=CI.limit))
        for method in (RELEASES, PREVIEW_STACK_ROLLBACK, ROLLBACK_STACK):
            assert "blog" not in repr(await manager.calls.call(method, method.request(stack="shop"), CI))
            with pytest.raises(StackdError) as refused:
                await manager.calls.call(method, method.request(stack="blog"), CI)
            assert refused.value.code == DENIED
        assert repository.images() == {"shop_web": "v1", "blog_web": "b2"}

    play(story)


def test_poller_leaves_a_commit_with_a_held_new_stack_alone_and_keeps_its_configuration():
    async def story(manager):
        repository = await three_commits(manager)
        added, polled, watcher = manager.view.sources.get("main"), active_sources(manager.view), repository.watcher()
        await repository.push("dddd4444", shop="v2", blog="b2", wiki="w1")
        await manager.calls.call(ROLLBACK_REVISION, RollbackRevisionRequest(), ANN)
        await repository.push("readme11", shop="v2", blog="b2", wiki="w1")
        await watcher.sync_now()
        await manager.submit(ScaleService(name="shop_web", replicas=7, principal=SYSTEM, override=True))
        await watcher.sync_now(POLL)
        assert (manager.view.service_named("shop_web").override, active_sources(manager.view)) == (True, polled)
        await manager.submit(SuspendSource(name="main", principal=SYSTEM, resume=True))
        assert active_sources(manager.view) == polled
        assert manager.view.sources.get("main").configuration == added

    play(story)
