"""A source whose changes wait at gates, and whose poller can be interrupted, in virtual time."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from datetime import UTC, datetime, timedelta

from stackd.base.errors import StackdError
from stackd.base.time import SECOND
from stackd.engine.admit.inputs import ApproveSource
from stackd.engine.state.sources.reasons import SyncError, sync_error
from stackd.manager.sources.options import SyncOptions
from tests.support.builders.live_manager import ANN, play
from tests.support.builders.planned_source import PlannedSource, app

OPENS_SECONDS = 3600


class GatedSource(PlannedSource):
    """Has the stacks shop, blog, wiki and db. `window` is a setting for a window that opens in an hour."""

    is_reachable = True

    async def start(self, settings: str = "", **options) -> GatedSource:
        await self.add(**options)
        self.window = window_setting(self.manager.clock.now())
        self.restart()
        await self.change(settings, shop=app("v1"), blog=app("v1"), wiki=database("pages"), db=database("data"))
        return self

    @property
    def status(self):
        return self.manager.view.source_statuses[self.name]

    @property
    def error(self) -> SyncError:
        return sync_error(self.status)

    def waits(self) -> dict[str, str]:
        return {wait.stack: wait.reason for wait in self.status.waits}

    def restart(self) -> None:
        self.poller = self.watcher()

    async def snapshot(self, commit=""):
        if not self.is_reachable:
            raise StackdError("source.git.failed", "git ls-remote: no route to host")
        return await super().snapshot(commit)

    async def poll(self, **consents) -> None:
        """Poll, or sync with a user's `consents`, and give the tasks time to start."""
        with suppress(StackdError):
            await self.poller.sync_now(SyncOptions(force=bool(consents), **consents))
        assert self.status.error_code != "source.failed", self.status.error
        await asyncio.sleep(20)

    async def change(self, settings: str = "", **stacks: str | None) -> None:
        """Push a commit, and poll."""
        self.commit({f"{name}.yaml": text for name, text in stacks.items()} | {"README": str(len(self.commits))})
        if settings:
            self.commit({".stackd.yaml": settings})
        await self.poll()

    async def reset(self, commit: str) -> None:
        """Move the branch back to a commit, and poll."""
        self.files = self.commits[commit]
        await self.poll()

    async def approve(self, *, at_once: bool = False) -> None:
        approval = ApproveSource(name=self.name, commit=self.status.seen, principal=ANN.principal, at_once=at_once)
        await self.manager.writer.execute(approval)

    async def open_window(self) -> None:
        await asyncio.sleep(OPENS_SECONDS)
        for _ in range(3):
            await self.poll()


def with_source(story, **options):
    async def main(manager):
        await story(await GatedSource(manager).start(**options))

    play(main)


def database(volume: str, image: str = "v1") -> str:
    return app(image, f"volumes: ['{volume}:/data']") + f"volumes: {{{volume}: {{}}}}\n"


def window_setting(now: int) -> str:
    opens = datetime.fromtimestamp(now / SECOND + OPENS_SECONDS, UTC)
    return f'windows: [{{from: "{opens:%H:%M}", to: "{opens + timedelta(hours=2):%H:%M}"}}]'
