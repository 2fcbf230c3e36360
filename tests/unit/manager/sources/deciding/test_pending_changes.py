"""What an approval or a consent covers, when a pending change ends, and what an idle poll costs."""

from __future__ import annotations

from unittest import mock

import pytest
from msgspec.structs import replace

from stackd.base.errors import Unavailable
from stackd.engine.admit.inputs import PutSource, ScaleService
from stackd.engine.state.sources.reasons import waiting_removals
from stackd.engine.state.values import SYSTEM
from stackd.manager.sources.deciding.lookups import Lookups
from stackd.manager.sources.options import SyncOptions
from tests.support.builders.gated_source import database, with_source
from tests.support.builders.planned_source import app
from tests.support.simulator.stacks import a_service, a_stack


def failing_reports(source):
    return mock.patch.object(source.poller, "_report", side_effect=Unavailable("manager.overloaded", "overloaded"))


@pytest.mark.parametrize("later", [["v3"], ["v3", "v2"], ["v1", "v2"]], ids=["replaced", "restored", "withdrawn"])
def test_an_approval_ends_with_its_definition(later):
    async def story(source):
        await source.change(f"approval: manual\n{source.window}", shop=app("v2"))
        await source.approve()
        for image in later:
            await source.change(shop=app(image))
        await source.open_window()
        assert (source.images()["shop"], source.waits()) == ("v1", {"shop": "approval"})

    with_source(story)


def test_a_deployed_change_leaves_no_record():
    async def story(source):
        await source.change(source.window, shop=app("v2"), blog=None)
        assert [change.stack for change in source.status.progress.pending] == ["blog", "shop"]
        await source.open_window()
        assert source.status.progress.pending == ()

    with_source(story)


def test_an_approved_removal_covers_no_later_one():
    async def story(source):
        await source.change(f"prune: manual\n{source.window}", blog=None, shop=None)
        await source.poll(approve_prune=True)
        await source.change(shop=app("v1"))
        await source.change(shop=None, wiki=None)
        await source.open_window()
        assert (sorted(source.images()), waiting_removals(source.status)) == (["db", "shop", "wiki"], ("shop", "wiki"))

    with_source(story)


def test_an_abandoned_volume_is_protected_from_a_later_definition():
    async def story(source):
        await source.change(source.window, db=database("files", "v2"))
        await source.poll(abandoned=("db_data",))
        await source.change(db=database("typo", "v2"))
        await source.open_window()
        assert (source.images()["db"], source.error.code) == ("v1", "volume.orphaned")

    with_source(story)


def test_a_waiting_adoption_takes_no_later_stack_and_keeps_manual_changes():
    async def story(source):
        await source.manager.apply(a_stack("chat", a_service()), a_stack("mail", a_service()))
        await source.change(f"{source.window}\non_error: stop", chat=app("v2"))
        await source.poll(adopt=True)
        await source.manager.writer.execute(ScaleService(name="shop_web", replicas=3, principal=SYSTEM, override=True))
        await source.change(mail=app("v2"))
        await source.open_window()
        assert source.error.code == "deploy.owner"
        await source.change(mail=None)
        assert (source.images()["chat"], source.manager.service().settings.replicas) == ("v2", 3)

    with_source(story)


def test_a_sync_fails_if_its_consent_cannot_be_stored():
    async def story(source):
        await source.change(f"prune: manual\n{source.window}", blog=None)
        with failing_reports(source), pytest.raises(Unavailable):
            await source.poller.sync_now(SyncOptions(approve_prune=True))

    with_source(story)


def test_a_commit_that_was_deployed_but_never_reported_can_be_taken_back():
    async def story(source):
        files = source.files
        with failing_reports(source):
            await source.change(shop=app("v2"))
        assert source.images()["shop"] == "v2"
        source.files = files
        await source.poll()
        assert source.images()["shop"] == "v1"

    with_source(story)


def test_requiring_approvals_approves_no_waiting_stack():
    async def story(source):
        await source.change("stacks: {shop: {approval: manual}}", shop=app("v2"), blog=app("v2"))
        gated = replace(source.manager.view.sources["main"], needs_approval=True)
        await source.manager.writer.execute(PutSource(source=gated, principal=SYSTEM, with_credentials=True))
        await source.poll()
        assert (source.images()["shop"], source.images()["blog"]) == ("v1", "v2")
        await source.approve()
        await source.poll()
        assert source.images()["shop"] == "v2"

    with_source(story)


def test_a_hundred_idle_polls_by_new_pollers_write_nothing_and_look_up_nothing():
    async def story(source):
        await source.change("approval: manual", shop=app("v2"))
        assert source.waits() == {"shop": "approval"}
        index = source.manager.view.index
        with mock.patch.object(Lookups, "answer", side_effect=AssertionError("a lookup")):
            for _ in range(100):
                await source.sync(force=False)
        assert source.manager.view.index == index

    with_source(story)
