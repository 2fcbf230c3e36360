"""A team whose source polls by itself, and has a platform with a migration, the application `shop`, and a `blog`."""

from __future__ import annotations

import asyncio

from stackd.api.rpc.router import RpcRouter, handlers_of
from stackd.base.levels import FEATURE_LEVEL
from stackd.base.time import MINUTE
from stackd.engine.admit.inputs import RaiseLevel
from stackd.manager.auth.authorization import Authorizer
from stackd.manager.sources.handlers.commit_results import CommitHandlers
from stackd.manager.sources.handlers.plans import PlanHandlers
from stackd.manager.sources.watching.controller import SyncController
from tests.support.builders.commits import FaultyNode
from tests.support.builders.live_manager import at_once, play
from tests.support.builders.planned_source import PlannedSource, app
from tests.support.builders.team import Team, migrated_app
from tests.support.simulator.loop import VirtualClock
from tests.unit.manager.sources.promotion.stack_promotion_support import BY_STACK, Teams

NEEDS = "stacks: {shop: {needs: [platform]}}\n"


def platform(version: int = 1, migration: str = "") -> str:
    return migrated_app(f"db:{version}", migration or f"migration:{version}")


class _Controller(SyncController):
    def __init__(self, *sources: PlannedSource) -> None:
        super().__init__(VirtualClock())
        self._sources = {source.name: source for source in sources}

    def create_watcher(self, source):
        return self._sources[source.name].watcher()

    async def remove_mirrors(self, kept) -> None:
        """Do nothing, as there is no mirror."""


class _QuietSource(PlannedSource):
    async def changed(self) -> None:
        """Never ask for a poll, so that only a wake-up ends a wait."""
        await asyncio.Event().wait()


class OrderedTeam(Team):
    """`first` is the commit that has brought up the empty cluster."""

    async def begin(self, manager, settings, options):
        self.manager, self.source = manager, await _QuietSource(manager).add(**options)
        self.first = await self.commit(platform=platform(), shop=app(), blog=app(), **{".stackd": settings})
        controller = _Controller(self.source)
        controller.follow(manager.writer)
        self.polling = asyncio.create_task(controller.run())
        manager.sources.sync_now = controller.sync_now
        handlers = handlers_of(CommitHandlers(manager.writer, self.source.planner))
        handlers |= handlers_of(PlanHandlers(manager.writer, self.source.planner, at_once, manager.look))
        self.calls = RpcRouter({**manager.handlers, **handlers}, access=Authorizer(lambda: manager.view))
        await asyncio.sleep(90)
        return self

    def images(self) -> tuple[str | None, ...]:
        return tuple(map(self.source.images().get, ("platform", "shop", "blog")))

    def release(self, stack: str):
        return self.manager.view.stored_releases(stack)[-1]

    def went_in_order(self, first: str, second: str) -> bool:
        return 0 < self.release(first).finished_at <= self.release(second).created_at


def with_ordered_team(story, settings=NEEDS, **options) -> None:
    async def main(manager):
        team = await OrderedTeam().begin(manager, settings, options)
        try:
            await story(team)
        finally:
            team.polling.cancel()

    play(main, FaultyNode())


def with_ordered_environments(story, settings) -> None:
    """Play a story of staging and production, which both have `blog` and `shop`, and are woken as on a leader."""

    async def main(manager):
        teams = Teams(manager)
        teams.staging = _QuietSource(manager, "staging")
        teams.production.commits = teams.staging.commits
        await teams.staging.add(environment="staging", suffix="-staging")
        await teams.production.add(environment="production", after="staging", after_time_ns=MINUTE)
        await teams.push({".stackd.yaml": BY_STACK + settings}, blog="v1", shop="v1")
        teams.production.commit(teams.staging.files)
        controller = _Controller(teams.staging, teams.production)
        controller.follow(manager.writer)
        polling = asyncio.create_task(controller.run())
        try:
            await asyncio.sleep(300)
            assert len(teams.production.images()) == 2
            await story(teams)
        finally:
            polling.cancel()

    play(main, FaultyNode())


def with_applying_team(story) -> None:
    """Play a story of a team that has no source."""

    async def main(manager):
        team = OrderedTeam()
        team.manager, team.calls = manager, manager.calls
        await manager.submit(RaiseLevel(level=FEATURE_LEVEL))
        await story(team)

    play(main, FaultyNode())
