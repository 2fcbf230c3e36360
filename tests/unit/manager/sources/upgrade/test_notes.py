"""The notes that this release derives from unchanged files (`levels.note_since`) arrive without any other effect."""

from __future__ import annotations

import asyncio

import pytest

from stackd.api.control.releases import ROLLBACK_STACK, RollbackStackRequest
from stackd.api.control.service import ROLLBACK, UPDATE, NameRequest, UpdateRequest
from stackd.base.levels import FEATURE_LEVEL, OLDEST_LEVEL, without_notes
from stackd.engine.admit.inputs import RaiseLevel
from stackd.engine.state.releases.definitions import has_drifted
from stackd.engine.state.releases.history import current_manifest
from tests.support.builders.gated_source import window_setting
from tests.support.builders.live_manager import ANN, play
from tests.support.builders.spec import load
from tests.unit.manager.sources.upgrade.upgraded_source import UpgradedSource

SHOP = """\
name: shop
services:
  web: {image: "web:1", environment: {V: "%s"}, restart: always}
  db: {image: "db:1", volumes: ["data:/data"], restart: always}
  migrate: {image: "web:1", restart: on-failure, deploy: {mode: replicated-job}, x-stackd: {run: each-deploy}}
volumes: {data: {}}
"""


def has_notes(manager, service="shop_db"):
    return manager.service(service).settings.has_compose_restart


def work(manager):
    """Return what changes when a task is replaced, an update begins or a job runs."""
    versions = {service.name: (service.spec_version, service.iteration) for service in manager.view.services.values()}
    return versions, set(manager.view.tasks.keys())


def with_source(story, settings=""):
    async def main(manager):
        source = await UpgradedSource(manager).add(level=OLDEST_LEVEL)
        with source.previous_release(has_defaults=True):
            await source.change(shop=SHOP % 1)
            await source.change(settings)
        await story(source)

    play(main)


def test_apply_is_accepted_beside_older_managers_and_later_stores_only_the_notes():
    async def story(manager):
        await UpgradedSource(manager).add(level=OLDEST_LEVEL)
        stack = load(SHOP % 1, files={}).spec
        await manager.apply(stack)
        await asyncio.sleep(30)
        before = work(manager)
        assert not (await manager.apply(stack)).changed
        assert not has_notes(manager)

        await manager.submit(RaiseLevel(level=FEATURE_LEVEL))
        plan = await manager.plan(stack)
        assert [service.name for service in plan.services if service.action != "unchanged" or service.changes] == []
        await manager.apply(stack)
        await asyncio.sleep(60)
        assert has_notes(manager)
        assert work(manager) == before
        assert not has_drifted(manager.view, current_manifest(manager.view, "shop"))
        assert not (await manager.apply(stack)).changed

        await manager.apply(without_notes(stack))  # as the previous release's command line does
        await asyncio.sleep(60)
        assert work(manager) == before

    play(story)


@pytest.mark.parametrize(
    ("method", "rollback"), [(ROLLBACK_STACK, RollbackStackRequest(stack="shop")), (ROLLBACK, NameRequest(name="shop_web"))]
)
def test_rollback_undoes_the_last_change_although_an_apply_has_stored_the_notes_since(method, rollback):
    async def story(manager):
        text = "name: shop\nservices: {web: {image: 'web:%s', restart: always}}"
        await UpgradedSource(manager).add(level=OLDEST_LEVEL)
        for version in 1, 2:
            await manager.apply(load(text % version, files={}).spec)
            await asyncio.sleep(60)
        await manager.submit(RaiseLevel(level=FEATURE_LEVEL))
        await manager.apply(load(text % 2, files={}).spec)
        await asyncio.sleep(60)
        assert has_notes(manager, "shop_web")

        await manager.calls.call(method, rollback, ANN)
        spec = manager.view.specs.get(manager.service("shop_web").spec).spec
        assert spec.container.image == "web:1"

    play(story)


def test_manual_update_is_accepted_beside_older_managers():
    async def story(manager):
        await UpgradedSource(manager).add(level=OLDEST_LEVEL)
        await manager.apply(load(SHOP % 1, files={}).spec)
        await manager.calls.call(UPDATE, UpdateRequest(name="shop_db", order="start-first"), ANN)
        assert manager.service("shop_db").settings.update.order == "start-first"

    play(story)


@pytest.mark.parametrize("commits_midway", [False, True])
def test_source_deploys_nothing_and_asks_for_nothing_until_its_next_change(commits_midway):
    async def story(source):
        await source.poll()
        if commits_midway:
            await source.change(shop=SHOP % 2)
            await source.approve()
            await source.poll()
            assert (source.releases(), source.error.message) == ({"shop": 2}, "")
        before = source.releases(), work(source.manager)
        await source.finish_upgrade()
        await source.change()
        assert (source.releases(), work(source.manager)) == before
        assert (source.waits(), source.error.message) == ({}, "")
        assert (await source.planned()).warnings == ()

        tasks = source.tasks()
        await source.change(shop=SHOP % 3)
        await source.approve()
        await source.poll()
        assert has_notes(source.manager)
        assert source.replaced_since(tasks) == {"shop_web", "shop_migrate"}

    with_source(story, "approval: manual")


def test_reread_stores_the_notes_and_starts_nothing():
    async def story(source):
        before = work(source.manager)
        await source.finish_upgrade()
        await source.reread()
        assert has_notes(source.manager)
        assert work(source.manager) == before

    with_source(story)


def test_approval_of_a_change_that_waits_for_its_window_lasts_through_the_upgrade():
    async def story(source):
        with source.previous_release(has_defaults=True):
            await source.change(f"approval: manual\n{window_setting(source.manager.clock.now())}", shop=SHOP % 2)
            await source.approve()
            await source.poll()
            await source.change()
        await source.poll()
        await source.finish_upgrade()
        assert source.waits() == {"shop": "window"}
        await source.open_window()
        assert source.releases() == {"shop": 2}

    with_source(story)


def test_written_delay_takes_effect_although_it_changes_only_a_note():
    async def story(source):
        await source.finish_upgrade()
        await source.change(blog="services: {web: {image: 'web:1', deploy: {restart_policy: {}}}}")
        assert source.manager.service("blog_web").settings.restarts_at_once
        tasks = source.tasks()
        await source.change(blog="services: {web: {image: 'web:1', deploy: {restart_policy: {delay: 5s}}}}")
        assert not source.manager.service("blog_web").settings.restarts_at_once
        assert source.replaced_since(tasks) == set()

    with_source(story)
