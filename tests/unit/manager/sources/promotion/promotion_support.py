"""Helpers that `test_promotion.py` shares with other tests."""

from __future__ import annotations

import asyncio

from stackd.api.control.service import STATUS
from stackd.api.control.sources import (
    APPROVE_SOURCE,
    ApproveSourceRequest,
)
from stackd.api.rpc.method import Empty
from stackd.base.errors import StackdError
from stackd.base.time import MINUTE
from stackd.engine.outcome.revisions import latest_revision
from tests.support.builders.live_manager import ANN
from tests.support.builders.planned_source import PlannedSource, app


class Pipeline:
    """The sources `staging` and `production`, which waits 30 minutes for it, and takes whole commits."""

    def __init__(self, manager) -> None:
        self.manager = manager
        self.staging, self.production = PlannedSource(manager, "staging"), PlannedSource(manager, "production")
        self.production.commits = self.staging.commits

    async def start(self, **production) -> Pipeline:
        """Add the sources, and take `app:1` through both."""
        await self.staging.add(environment="staging", suffix="-staging")
        self.production.commit({".stackd.yaml": "environments: {staging: {}, production: {}}\npromote: commit"})
        self.staging.commit(self.production.files)
        await self.production.add(environment="production", after="staging", after_time_ns=30 * MINUTE, **production)
        assert await self.image_after(0) is None
        await self.push("app:1")
        await self.image_after(31)
        return self

    async def push(self, image: str, more: str = "", **files: str) -> str:
        """Deploy a commit to staging, wait for its result, and return its ID."""
        self.staging.commit({"shop.yaml": app(image, more), **{f"{name}.yaml": text for name, text in files.items()}})
        await self.staging.sync()
        await self.manager.until(lambda: latest_revision(self.manager.view, "staging").finished_at)
        return latest_revision(self.manager.view, "staging").label

    async def image_after(self, minutes: float) -> str | None:
        """Let time pass, sync production, and return its image."""
        await asyncio.sleep(60 * minutes)
        await self.production.sync()
        return self.container().image if self.manager.view.service_named("shop_web") else None

    def container(self):
        return self.manager.view.specs.get(self.manager.service("shop_web").spec).spec.container

    async def waits(self) -> str:
        status = await self.manager.calls.call(STATUS, Empty(), ANN)
        return next((one.what for one in status.problems if one.kind == "promotion"), "")

    async def approve_now(self, commit: str) -> str:
        """Run `stackd approve --now`, and return the code of its error, if any."""
        return await self.call(APPROVE_SOURCE, ApproveSourceRequest(name="production", commit=commit, at_once=True))

    async def call(self, method, request) -> str:
        try:
            await self.manager.calls.call(method, request, ANN)
        except StackdError as error:
            return error.code
        return ""
