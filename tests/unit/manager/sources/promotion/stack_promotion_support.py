"""Helpers that `test_stack_promotion.py` shares with other tests."""

from __future__ import annotations

import asyncio

from stackd.api.control.plans import PlanSourceRequest
from stackd.api.control.service import STATUS
from stackd.api.control.sources import APPROVE_SOURCE, ApproveSourceRequest, HotfixRequest
from stackd.api.rpc.method import Empty
from stackd.base.time import MINUTE
from stackd.engine.state.sources.reasons import sync_error
from stackd.manager.sources.handlers.hotfixes import HotfixHandlers
from tests.support.builders.commits import FaultyNode
from tests.support.builders.live_manager import ANN, play
from tests.support.builders.planned_source import PlannedSource, app

BY_STACK = "environments: {staging: {}, production: {}}\n"
BY_COMMIT = BY_STACK + "promote: commit\n"
PASSED = 150


class Teams:
    """Staging and production with the stacks blog, mail and shop. Production polls by itself."""

    def __init__(self, manager) -> None:
        self.manager = manager
        self.staging, self.production = PlannedSource(manager, "staging"), PlannedSource(manager, "production")
        self.production.commits = self.staging.commits

    async def push(self, files=None, **images) -> str:
        self.staging.commit({f"{name}.yaml": image and app(image) for name, image in images.items()} | (files or {}))
        await self.staging.sync(force=False)
        await asyncio.sleep(15)
        return self.manager.view.source_statuses["staging"].seen

    async def released(self, seconds: float = PASSED) -> dict[str, str]:
        """Let time pass, and return production's images that aren't the first one."""
        await asyncio.sleep(seconds)
        assert not sync_error(self.manager.view.source_statuses["production"]).message
        return {stack: image for stack, image in self.production.images().items() if image != "v1"}

    async def waits(self) -> dict[str, str]:
        status = await self.manager.calls.call(STATUS, Empty(), ANN)
        return {one.stack: one.why for one in status.problems if one.kind == "promotion"}

    async def approve(self, *stacks: str, now: bool = False) -> None:
        commit = self.manager.view.source_statuses["production"].seen
        request = ApproveSourceRequest(name="production", commit=commit, stacks=stacks, at_once=now)
        await self.manager.calls.call(APPROVE_SOURCE, request, ANN)

    async def hotfix(self, stack: str, files: dict[str, str]) -> None:
        source, commit = self.production, await self.staging.branch("hotfix", files)
        planned = PlanSourceRequest(source="production", stacks=(stack,), hotfix=commit)
        digest = (await source.planner.plan(planned, values=True)).digest
        request = HotfixRequest(source="production", stacks=(stack,), ref=commit, commit=commit, plan=digest)
        await HotfixHandlers(self.manager.writer, source.planner, source.deployer()).deploy_hotfix(request, ANN)


def with_teams(story, settings=BY_STACK):
    async def main(manager):
        teams = Teams(manager)
        await teams.staging.add(environment="staging", suffix="-staging")
        await teams.production.add(environment="production", after="staging", after_time_ns=2 * MINUTE)
        await teams.push({".stackd.yaml": settings}, blog="v1", mail="v1", shop="v1")
        teams.production.commit(teams.staging.files)
        polling = asyncio.create_task(teams.production.watcher().run())
        await asyncio.sleep(PASSED)
        assert len(teams.production.images()) == 3
        await story(teams)
        polling.cancel()

    play(main, FaultyNode())
