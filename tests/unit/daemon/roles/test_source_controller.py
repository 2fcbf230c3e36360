"""Tests that the source controller polls exactly the sources in the store as they change."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest

from stackd.api.control.revisions import ROLLBACK_REVISION, RollbackRevisionRequest
from stackd.base.errors import NotFound, Refused
from stackd.base.levels import FEATURE_LEVEL
from stackd.base.time import SECOND, Duration
from stackd.daemon.options import UpOptions
from stackd.daemon.roles.sources import SourceController
from stackd.engine.admit.inputs import ApproveSource, FreeStacks, PutSource, RaiseLevel, RemoveSource, SuspendSource
from stackd.engine.state.model import Source
from stackd.engine.state.values import SYSTEM, NotificationSettings, SourceKind
from tests.support.builders.live_manager import ANN, NODE, LiveManager
from tests.support.builders.sources import Repository, a_stack_file
from tests.support.simulator.loop import VirtualClock

pytestmark = pytest.mark.needs("git")

HOUR = Duration(3600 * SECOND)


def follow(tmp_path: Path, story: Callable[[LiveManager, SourceController, Repository], Awaitable[None]]) -> None:
    """Run a test against a source controller, in real time because git is a subprocess."""

    async def main() -> None:
        repository = Repository(tmp_path / "ops")
        repository.commit({"a/shop.yaml": a_stack_file(), "b/blog.yaml": a_stack_file()})
        options = UpOptions(data_dir=tmp_path / "data")
        async with LiveManager(threads=True).running() as manager, asyncio.timeout(60):
            await manager.submit(RaiseLevel(level=FEATURE_LEVEL))
            controller = SourceController(options, NODE, manager.key, VirtualClock())
            controller.attach(manager.writer)
            running = asyncio.create_task(controller.run())
            await story(manager, controller, repository)
            await controller.stop_sources()
            await running

    asyncio.run(main())


def put(repository: Repository, name: str, path: str) -> PutSource:
    source = Source(name=name, kind=SourceKind.GIT, location=str(repository.path), path=path, interval_ns=HOUR)
    return PutSource(source=source, principal=SYSTEM)


async def sync(controller: SourceController, source: str = "") -> None:
    await controller.sync_now(source, approve_prune=False, adopt=False, insist=True)


def test_adding_or_removing_a_git_source_does_not_disturb_the_polling_of_the_others(tmp_path: Path) -> None:
    async def story(manager: LiveManager, controller: SourceController, repository: Repository) -> None:
        await manager.submit(put(repository, "one", "a"))
        await sync(controller, "one")
        assert list(manager.view.stacks) == ["shop"]
        looked = controller.last_polls()["one"]
        await manager.submit(put(repository, "two", "b"))
        await manager.until(lambda: len(manager.view.stacks) == 2)
        assert controller.last_polls()["one"] == looked, "another source is no reason to look again"
        assert {path.name for path in (tmp_path / "data" / "git").iterdir()} == {"one", "two"}

        await manager.submit(RemoveSource(name="two", principal=SYSTEM))
        with pytest.raises(NotFound):
            await sync(controller, "two")
        assert {path.name for path in (tmp_path / "data" / "git").iterdir()} == {"one"}, "nothing is left of it"

    follow(tmp_path, story)


def test_paused_git_source_is_polled_again_when_the_pause_expires(tmp_path: Path) -> None:
    async def story(manager: LiveManager, controller: SourceController, repository: Repository) -> None:
        await manager.submit(put(repository, "one", "a"))
        await sync(controller, "one")
        await manager.submit(SuspendSource(name="one", principal=SYSTEM, span_ns=HOUR))
        repository.commit({"a/wiki.yaml": a_stack_file()})
        with pytest.raises(Refused, match="suspended"):
            await sync(controller, "one")
        await sync(controller)
        assert list(manager.view.stacks) == ["shop"]
        await manager.submit(SuspendSource(name="one", principal=SYSTEM, span_ns=Duration(SECOND)))
        await manager.until(lambda: len(manager.view.stacks) == 2)
        assert manager.view.sources["one"].suspension is None

    follow(tmp_path, story)


def test_git_source_settings_are_stored(tmp_path: Path) -> None:
    async def story(manager: LiveManager, controller: SourceController, repository: Repository) -> None:
        repository.commit({"a/.stackd.yaml": "notify: [chat]"})
        await manager.submit(put(repository, "one", "a"))
        await sync(controller, "one")
        assert manager.view.source_statuses["one"].outlets != NotificationSettings()

    follow(tmp_path, story)


def test_an_approval_and_a_retry_wake_the_poller_and_do_not_replace_it(tmp_path: Path) -> None:
    async def story(manager: LiveManager, controller: SourceController, repository: Repository) -> None:
        await manager.submit(put(repository, "one", "a"))
        await sync(controller, "one")
        await manager.until(lambda: all(row.finished_at for row in manager.view.revisions.values()))
        commit = repository.commit({"a/wiki.yaml": a_stack_file(), "a/.stackd.yaml": "approval: manual"})
        await sync(controller)
        read = controller.last_snapshot("one")
        await manager.submit(ApproveSource(name="one", commit=commit, principal=SYSTEM))
        await manager.until(lambda: "wiki" in manager.view.stacks)
        await manager.calls.call(ROLLBACK_REVISION, RollbackRevisionRequest(), ANN)
        assert "wiki" not in manager.view.stacks
        await manager.submit(FreeStacks(source="one", stacks=(), principal=SYSTEM))
        await manager.until(lambda: "wiki" in manager.view.stacks)
        assert controller.last_snapshot("one") is read, "a new poller would have read the commit again"

    follow(tmp_path, story)
