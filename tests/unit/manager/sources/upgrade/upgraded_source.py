"""A source whose first commits are deployed by a release that reads files differently, and that takes no baseline."""

from __future__ import annotations

import asyncio
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import replace
from unittest.mock import patch

from stackd.api.control.plans import PlanSourceRequest
from stackd.api.control.releases import ROLLBACK_STACK, RollbackStackRequest
from stackd.base.errors import StackdError
from stackd.base.levels import FEATURE_LEVEL, OLDEST_LEVEL
from stackd.engine.admit.inputs import RaiseLevel
from stackd.engine.state.releases.history import current_release
from stackd.manager.sources.options import Reread, SyncOptions
from stackd.manager.sources.upgrade.baseline import NO_BASELINE
from tests.support.builders.gated_source import GatedSource
from tests.support.builders.live_manager import ANN, play
from tests.support.builders.planned_source import app

SHOP = """\
services:
  web: {image: "web:1", environment: {V: "%s"}, healthcheck: {test: [CMD, "true"]}, x-stackd: {route: "shop.test:80"}}
  db: {image: "db:1", environment: {PASSWORD: "${PASSWORD:-one}"}, volumes: ["data:/data"]}
  migrate: {image: "web:1", deploy: {mode: replicated-job}}
volumes: {data: {}}
"""

FILES = {"shop": SHOP % 1, "blog": app("blog:1"), "wiki": app("wiki:1")}


class UpgradedSource(GatedSource):
    """Without `has_history`, earlier commits can't be read, as with a directory."""

    has_history = True
    stops_at_errors = False
    """Any error refuses the whole commit, as it did by default in 1.6."""

    async def snapshot(self, commit=""):
        snapshot = await super().snapshot(commit)
        if self.stops_at_errors:
            snapshot = replace(snapshot, problems=tuple(stack.problem for stack in snapshot.broken), broken=())
        return snapshot if self.has_history else replace(snapshot, stacks_at=None)

    @contextmanager
    def previous_release(self, *, has_defaults=False):
        async def no_baseline(*_, **__):
            return NO_BASELINE

        other_reading = patch("stackd.spec.defaults.with_chosen_defaults", lambda document, _around: document)
        with (
            nullcontext() if has_defaults else other_reading,
            patch("stackd.manager.sources.deciding.baselines.BaselineReader.baseline", no_baseline),
            patch("stackd.manager.sources.watching.watcher.with_baseline", lambda _view, report, _baseline: report),
        ):
            self.restart()
            yield
        self.restart()

    async def finish_upgrade(self) -> None:
        await self.manager.submit(RaiseLevel(level=FEATURE_LEVEL))
        await self.poll()

    async def reread(self, *stacks: str, variables: tuple[str, ...] = ()) -> None:
        with suppress(StackdError):
            await self.poller.sync_now(SyncOptions(force=False, reread=Reread(stacks, variables)))
        await asyncio.sleep(20)

    async def sync_by_hand(self) -> None:
        with suppress(StackdError):
            await self.poller.sync_now()
        await asyncio.sleep(20)

    async def roll_back(self, stack: str) -> None:
        await self.manager.calls.call(ROLLBACK_STACK, RollbackStackRequest(stack=stack), ANN)
        await asyncio.sleep(60)

    async def planned(self, **options):
        return await self.planner.plan(PlanSourceRequest(source=self.name, **options), values=True)

    def tasks(self) -> dict[str, set[str]]:
        """Return every task that each service has had. A replaced task or a job's second run adds one."""
        view = self.manager.view
        return {row.name: {task.id for task in view.tasks_of_service(row.id)} for row in view.services.values()}

    def replaced_since(self, earlier: dict[str, set[str]]) -> set[str]:
        tasks = self.tasks()
        return {name for name in tasks.keys() | earlier.keys() if tasks.get(name) != earlier.get(name)}

    def releases(self) -> dict[str, int]:
        return {name: current_release(self.manager.view, name).number for name in self.manager.view.stacks}

    def has_defaults(self, service: str) -> bool:
        return self.manager.service(service).settings.on_failure is not None

    def spec(self, service: str):
        return self.manager.view.specs[self.manager.service(service).spec].spec


def before_upgrade(story, settings: str = "", *, has_history: bool = True, **options) -> None:
    """Run `story` with a source whose `FILES` the previous release has deployed."""

    async def main(manager):
        source = await UpgradedSource(manager).add(level=OLDEST_LEVEL, **options)
        source.has_history = has_history
        with source.previous_release():
            await source.change(settings, **FILES)
            if source.waits():
                await source.approve()
                await source.poll()
        assert manager.view.stacks.keys() == FILES.keys(), source.status
        await story(source)

    play(main)
