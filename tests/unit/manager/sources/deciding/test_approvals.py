"""Tests of stacks that wait for an approval or a window while the rest of their commit is deployed."""

from __future__ import annotations

import asyncio

import pytest

from stackd.api.control.revisions import ROLLBACK_REVISION, RollbackRevisionRequest
from stackd.api.control.service import HISTORY, STATUS, HistoryRequest
from stackd.api.control.sources import APPROVE_SOURCE, ApproveSourceRequest
from stackd.api.rpc.method import Empty
from stackd.api.views import SourceView, rfc3339
from stackd.base.errors import Refused
from stackd.engine.admit.inputs import ScaleService
from stackd.gitops.settings.file import read_settings
from tests.support.builders.commits import FaultyNode, Repository
from tests.support.builders.live_manager import ANN, LiveManager, play
from tests.support.builders.planned_source import PlannedSource, app
from tests.support.simulator.loop import EPOCH


async def source_of(manager: LiveManager) -> SourceView:
    (source,) = (await manager.calls.call(STATUS, Empty(), ANN)).sources
    return source


async def approve(manager: LiveManager, commit: str, *, at_once: bool = False) -> None:
    await manager.calls.call(APPROVE_SOURCE, ApproveSourceRequest(name="main", commit=commit, at_once=at_once), ANN)


def test_stack_waits_for_approval_while_other_stacks_deploy() -> None:
    async def story(manager: LiveManager) -> None:
        repository = Repository(manager)
        await repository.follow()
        await repository.push("aaaa1111", shop="v1", blog="v1")
        repository.settings = read_settings(b"stacks: {shop: {approval: manual}}")
        await repository.push("bbbb2222", shop="v2", blog="v2")
        assert repository.images() == {"shop_web": "v1", "blog_web": "v2"}
        source = await source_of(manager)
        assert (source.standing, source.awaits, [wait.stack for wait in source.waits]) == (
            "awaiting-approval",
            "bbbb2222",
            ["shop"],
        )
        assert "shop is waiting for approval" in [event.message for event in manager.view.events_after(0)]
        began = source.waits[0].since
        assert began is not None
        latest = (await manager.calls.call(HISTORY, HistoryRequest(), ANN)).items[0]
        assert (latest.commit, latest.stacks, latest.left) == ("bbbb2222", ("blog", "shop"), ("shop",))

        await asyncio.sleep(60)
        await repository.push("cccc3333", shop="v3", blog="v2")
        source = await source_of(manager)
        assert (source.awaits, source.waits[0].since) == ("cccc3333", began), "a newer commit doesn't begin the wait anew"
        assert (await manager.calls.call(HISTORY, HistoryRequest(), ANN)).items[0].commit == "bbbb2222", "nothing was deployed"

        await approve(manager, "cccc3333")
        await repository.poll()
        assert repository.images() == {"shop_web": "v3", "blog_web": "v2"}
        source = await source_of(manager)
        assert (source.standing, source.awaits, source.waits) == ("rolling", "", ())
        assert (await manager.calls.call(HISTORY, HistoryRequest(), ANN)).items[0].approved_by == "local-user:ann"

    play(story)


def test_stack_waits_for_its_deployment_window_unless_approved_with_now() -> None:
    async def story(manager: LiveManager) -> None:
        repository = Repository(manager)
        await repository.follow()
        await repository.push("aaaa1111", shop="v1")
        opens = rfc3339(EPOCH + 20 * 3600 * 10**9)  # type: ignore[arg-type]
        assert opens is not None
        start = opens[11:16]
        repository.settings = read_settings(f'windows: [{{from: "{start}", to: "{start[:-1]}9"}}]'.encode())
        await repository.push("bbbb2222", shop="v2", wiki="v1")
        source = await source_of(manager)
        assert (source.standing, source.awaits) == ("waiting", "")
        assert [(wait.stack, wait.reason, wait.until) for wait in source.waits] == [
            ("shop", "window", opens),
            ("wiki", "window", opens),
        ]
        problems = [problem.what for problem in (await manager.calls.call(STATUS, Empty(), ANN)).problems or ()]
        assert "changes to shop are waiting for their deployment window" in problems

        await approve(manager, "bbbb2222")
        await repository.poll()
        assert repository.images() == {"shop_web": "v1"}, "an approval alone opens no window"
        await approve(manager, "bbbb2222", at_once=True)
        await repository.poll()
        assert repository.images() == {"shop_web": "v2", "wiki_web": "v1"}

        await repository.push("cccc3333", shop="v3", wiki="v1")
        assert repository.images()["shop_web"] == "v2", "what was said counts for one commit"
        await asyncio.sleep(20 * 3600)
        await repository.poll()
        assert repository.images()["shop_web"] == "v3"

    play(story)


def test_stack_removal_waits_for_approval_like_other_changes() -> None:
    async def story(manager: LiveManager) -> None:
        repository = Repository(manager)
        await repository.follow()
        await repository.push("aaaa1111", shop="v1", blog="v1", wiki="v1")
        repository.settings = read_settings(b"stacks: {wiki: {approval: manual}, blog: {prune: manual}}")
        await repository.push("bbbb2222", shop="v2", blog="v1")
        assert repository.images() == {"shop_web": "v2", "blog_web": "v1", "wiki_web": "v1"}
        await approve(manager, "bbbb2222")
        await repository.poll()
        assert repository.images() == {"shop_web": "v2", "blog_web": "v1"}
        await repository.push("cccc3333", shop="v2")
        assert (await source_of(manager)).held_prune == ("blog",)
        assert "blog_web" in repository.images()

    play(story)


def test_rollback_to_a_partly_deployed_commit_restores_the_stack_versions_that_actually_ran() -> None:
    async def story(manager: LiveManager) -> None:
        repository = Repository(manager)
        await repository.follow()
        await repository.push("aaaa1111", shop="v1", blog="v1")
        repository.settings = read_settings(b"stacks: {shop: {approval: manual}}")
        await repository.push("bbbb2222", shop="v2", blog="v2")
        await approve(manager, "bbbb2222")
        await repository.push("cccc3333", shop="v3", blog="v3")
        assert repository.images() == {"shop_web": "v1", "blog_web": "v3"}, "the approval was for another definition"
        await manager.calls.call(ROLLBACK_REVISION, RollbackRevisionRequest(revision="bbbb2222"), ANN)
        assert repository.images() == {"shop_web": "v1", "blog_web": "v2"}

    play(story)


def test_approve_is_refused_when_nothing_awaits_approval() -> None:
    async def story(manager: LiveManager) -> None:
        repository = Repository(manager)
        await repository.follow()
        await repository.push("aaaa1111", shop="v1")
        with pytest.raises(Refused, match="needs no approval"):
            await approve(manager, "aaaa1111")

    play(story)


SHOP_IS_GATED = {".stackd.yaml": "stacks: {shop: {approval: manual}}"}


async def waiting_stacks(manager):
    return [wait.stack for wait in (await source_of(manager)).waits]


def test_unrelated_commit_neither_retries_a_rolled_back_release_nor_asks_to_approve_it():
    async def story(manager):
        source, safe = await PlannedSource(manager).add(), "deploy: {update_config: {failure_action: rollback}}"
        await source.push({"shop.yaml": app("v1", safe), "blog.yaml": app("v1")})
        await source.push({"shop.yaml": app("bad", safe)})
        shop, blog = manager.service(), manager.service("blog_web")
        source.commit({**SHOP_IS_GATED, "blog.yaml": app("v2")})
        plan = await source.plan()
        assert (plan.deferred, plan.warnings[0].message) == ((), "the stack shop would stay rolled back")
        await source.sync()
        assert (manager.service(), await waiting_stacks(manager)) == (shop, [])
        assert manager.service("blog_web").spec != blog.spec
        await manager.settle()
        assert (await manager.calls.call(HISTORY, HistoryRequest(), ANN)).items[0].result == "converged"

    play(story, FaultyNode())


def test_approved_stack_is_deployed_although_another_stack_of_its_commit_was_rolled_back():
    async def story(manager):
        source, safe = await PlannedSource(manager).add(), "deploy: {update_config: {failure_action: rollback}}"
        await source.push({"shop.yaml": app("v1"), "blog.yaml": app("v1", safe)})
        await source.push({**SHOP_IS_GATED, "shop.yaml": app("v2"), "blog.yaml": app("bad", safe)})
        before = manager.service().spec
        await approve(manager, (await source.snapshot()).label)
        await source.sync()
        assert manager.service().spec != before

    play(story, FaultyNode())


def test_new_content_from_another_stack_reaches_a_gated_stack_only_after_approval():
    async def story(manager):
        source, user = await PlannedSource(manager).add(), app("v1", "configs: [motd]")
        owner = user + "configs: {motd: {name: motd, file: ./motd}}"
        await source.push({"blog.yaml": owner, "motd": "1", "shop.yaml": user + "configs: {motd: {external: true}}"})
        before = manager.service().spec
        await source.push({**SHOP_IS_GATED, "motd": "2"})
        await source.push({"README.md": "later"})
        assert (manager.service().spec, await waiting_stacks(manager)) == (before, ["shop"])
        await approve(manager, (await source.snapshot()).label)
        await source.sync()
        assert manager.service().spec != before

    play(story)


@pytest.mark.parametrize(("mode", "replicas", "waiting"), [("replicated", 1, []), ("replicated-job", 0, ["shop"])])
def test_commit_repairs_drift_without_approval_unless_that_runs_a_job(mode, replicas, waiting):
    async def story(manager):
        source = await PlannedSource(manager).add()
        source.commit({"shop.yaml": app("v1", f"deploy: {{mode: {mode}}}")})
        await source.sync()
        await manager.submit(ScaleService(name="shop_web", replicas=0, principal=ANN.principal, override=True))
        await source.push({**SHOP_IS_GATED, "blog.yaml": app("v1")})
        await source.sync()
        assert (manager.service().settings.replicas, await waiting_stacks(manager)) == (replicas, waiting)

    play(story)
