"""A removal waits while a new stack of the same commit is refused, because that may be the same stack under another name."""

from __future__ import annotations

import pytest

from stackd.api.control.revisions import ROLLBACK_REVISION, RollbackRevisionRequest
from stackd.engine.state.sources.reasons import waiting_removals
from stackd.manager.views.sources.commits import commit_result
from tests.support.builders.gated_source import GatedSource
from tests.support.builders.live_manager import ANN, play
from tests.support.builders.planned_source import app

SKIP = "on_error: skip-stack\n"
PORT = "ports: ['80:80']"
REFUSED = app("v2", f"{PORT}, secrets: [token]") + "secrets: {token: {external: true}}\n"
CORRECTED = app("v2", PORT)
REASON = "the new stack store is skipped, and may replace shop"
OTHERS = {"blog", "wiki", "db"}


async def started(manager):
    source = await GatedSource(manager).start(SKIP)
    await source.change(shop=app("v1", PORT))
    return source


def result_of(source):
    manager = source.manager
    return commit_result(manager.view, manager.view.sources[source.name], source.status.seen, manager.view.now)


@pytest.mark.parametrize("store", [REFUSED, app("v2", "replcas: 2"), "services: [\n"], ids=["refused", "invalid", "unparsable"])
def test_the_removal_waits_across_commits_until_the_new_stack_is_deployed(store):
    async def story(manager):
        source = await started(manager)
        await source.change(shop=None, store=store, blog=app("v2"))
        assert (source.images()["shop"], source.images()["blog"], waiting_removals(source.status)) == ("v1", "v2", ("shop",))
        source.restart()
        await source.change(blog=app("v3"))
        await source.change(store=REFUSED)
        assert (source.images()["shop"], source.images()["blog"]) == ("v1", "v3")
        await source.change(store=CORRECTED)
        assert (set(source.images()), waiting_removals(source.status), source.error.message) == ({"store", *OTHERS}, (), "")

    play(story)


def test_the_plan_and_the_result_say_why():
    async def story(manager):
        source = await started(manager)
        source.commit({"shop.yaml": None, "store.yaml": REFUSED})
        plan = await source.plan()
        assert (plan.prune, plan.held_prune) == ((), ("shop",))
        assert plan.warnings[0].message.endswith(REASON)
        await source.poll()
        result = result_of(source)
        assert (result.state, f"the removal of shop is waiting: {REASON}" in result.message) == ("refused", True)
        await source.change(blog=app("v2"))
        assert result_of(source).state == "converged"

    play(story)


@pytest.mark.parametrize("way", ["deleted", "approved"])
def test_the_stack_is_removed_once_the_new_one_is_deleted_or_the_removal_approved(way):
    async def story(manager):
        source = await started(manager)
        await source.change(shop=None, store=REFUSED)
        await (source.change(store=None) if way == "deleted" else source.poll(approve_prune=True))
        assert (set(source.images()), waiting_removals(source.status)) == (OTHERS, ())

    play(story)


@pytest.mark.parametrize("interruption", [SKIP, "on_error: [\n"], ids=["plain", "after invalid settings"])
def test_a_stack_that_was_refused_earlier_holds_no_removal(interruption):
    async def story(manager):
        source = await started(manager)
        await source.change(store=REFUSED)
        await source.change(interruption)
        await source.change(SKIP, blog=None, store=REFUSED + "# edited\n")
        assert ("blog" in source.images(), waiting_removals(source.status)) == (False, ())

    play(story)


def test_each_new_stack_holds_only_the_removals_of_its_own_commit():
    async def story(manager):
        source = await started(manager)
        await source.change(news=app("v1"), notes=app("v1"))
        await source.change(shop=None, store=REFUSED)
        await source.change(notes=None)
        await source.change(blog=None, journal=app("v2", "replcas: 2"))
        assert ("notes" in source.images(), waiting_removals(source.status)) == (False, ("blog", "shop"))
        await source.change(store=CORRECTED)
        assert ("store" in source.images(), waiting_removals(source.status)) == (True, ("blog",))

    play(story)


def test_the_wait_survives_a_commit_that_is_refused_as_a_whole_and_another_rename():
    async def story(manager):
        source = await started(manager)
        await source.change(shop=None, store=REFUSED)
        await source.change("on_error: [\n")
        await source.change(SKIP)
        await source.change(store=None, market=REFUSED)
        assert ("shop" in source.images(), waiting_removals(source.status)) == (True, ("shop",))

    play(story)


def test_a_stack_that_needs_the_port_of_the_one_that_stays_is_skipped_alone():
    async def story(manager):
        source = await started(manager)
        await source.change(shop=None, front=CORRECTED, back=app("v2", "replcas: 2"), blog=app("v2"))
        assert (set(source.images()), source.images()["blog"]) == ({"shop", *OTHERS}, "v2")
        await source.change(back=app("v2"))
        assert set(source.images()) == {"front", "back", *OTHERS}

    play(story)


def test_a_refused_rename_within_the_file_leaves_the_stack_as_it_is():
    async def story(manager):
        source = await started(manager)
        await source.change(shop=f"name: store\n{REFUSED}", blog=app("v2"))
        assert (set(source.images()), source.images()["blog"]) == ({"shop", *OTHERS}, "v2")
        await source.change(shop=f"name: store\n{CORRECTED}")
        assert set(source.images()) == {"store", *OTHERS}

    play(story)


def test_the_removal_waits_at_the_gate_of_the_corrected_stack():
    async def story(manager):
        source = await started(manager)
        await source.change(SKIP + "stacks: {store: {approval: manual}}\n", shop=None, store=REFUSED)
        await source.change(store=CORRECTED, blog=app("v2"))
        assert (source.waits(), source.images()["blog"]) == ({"shop": "approval", "store": "approval"}, "v2")
        await source.approve()
        await source.poll()
        assert (set(source.images()), source.waits()) == ({"store", *OTHERS}, {})

    play(story)


def test_a_stack_with_data_needs_its_volume_abandoned_as_well():
    async def story(manager):
        source = await started(manager)
        await source.change(db=None, store=REFUSED)
        await source.poll(approve_prune=True)
        assert "`stackd sync main --approve-prune --abandon-volume db_data`" in source.error.message
        assert "db" in source.images()
        await source.poll(approve_prune=True, abandoned=("db_data",))
        assert "db" not in source.images()

    play(story)


def test_a_rollback_of_the_source_keeps_the_stack_whose_removal_waits():
    async def story(manager):
        source = await started(manager)
        await source.change(shop=None, store=REFUSED)
        await source.change(blog=app("v2"))
        await manager.calls.call(ROLLBACK_REVISION, RollbackRevisionRequest(source=source.name), ANN)
        assert (source.images()["shop"], source.images()["blog"]) == ("v1", "v1")

    play(story)
