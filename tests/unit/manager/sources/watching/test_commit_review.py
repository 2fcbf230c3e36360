"""A push to a launched repository is reviewed once, and deployed whatever the review does."""

import asyncio
from contextlib import nullcontext
from dataclasses import replace

import pytest

from stackd.gitops.sources.git_source import GitLocation, GitSource
from stackd.gitops.trees.git_tree import GitTree
from stackd.manager.sources.watching import commit_review
from stackd.manager.views.sources.new_needs import new_need_problems
from tests.support.builders.launch import NoBlobs, encoded
from tests.support.builders.live_manager import play
from tests.support.builders.planned_source import PlannedSource
from tests.support.builders.sources import Repository
from tests.support.stack_files.launched_shop import CACHE, COMPOSE, FILES, SETTINGS

WITH_CACHE = {"compose.yaml": COMPOSE + CACHE}


class ReviewedSource(PlannedSource):
    """Counts the reviews of its polls, and fails them while it `is_broken`."""

    reviews = 0
    is_broken = False

    async def snapshot(self, commit=""):
        snapshot = await super().snapshot(commit)
        return replace(snapshot, open_commit=self._open(snapshot.label), open_earlier=self._open_earlier)

    def said(self):
        return " ".join(problem.what for problem in new_need_problems(self.manager.view))

    def _open(self, commit):
        tree = GitTree({}, NoBlobs()).with_files(encoded(self.commits[commit]))
        return lambda: nullcontext((tree.entries, tree.blobs))

    async def _open_earlier(self, commit):
        self.reviews += 1
        if self.is_broken:
            raise RuntimeError
        return self._open(commit)


@pytest.fixture(autouse=True)
def without_threads(monkeypatch):
    """The virtual clock would pass the time limit while a thread works."""
    run_detached = commit_review.run_detached

    def run_at_once(call, name):
        future = run_detached(call, name)
        future.exception()
        return future

    monkeypatch.setattr(commit_review, "run_detached", run_at_once)


async def launched(manager, files=FILES):
    source = await ReviewedSource(manager).add(environment="production")
    await source.push(files)
    return source


def test_warning_is_planned_outlives_a_new_leader_and_ends_with_the_next_commit():
    async def story(manager):
        source = await launched(manager)
        assert source.said() == ""
        source.commit(WITH_CACHE)
        planned = [warning.message for warning in (await source.plan()).warnings]
        await source.push({})
        assert manager.view.service_named("shop_cache")
        watcher = source.watcher()
        await watcher.sync_now()
        assert "port 6379" in source.said()
        assert source.said() in planned
        source.commit({"app.py": "2"})
        await watcher.sync_now()
        assert (source.said(), source.reviews) == ("", 1)

    play(story)


def test_commit_whose_review_fails_is_deployed_and_not_reviewed_later():
    async def story(manager):
        source = await launched(manager)
        source.is_broken = True
        await source.push(WITH_CACHE)
        assert manager.view.service_named("shop_cache")
        source.is_broken = False
        await source.sync()
        assert (source.said(), source.reviews) == ("", 1)

    play(story)


def test_stack_that_was_not_launched_is_not_reviewed():
    async def story(manager):
        settings = SETTINGS.replace(", compose.stackd.yaml", "")
        source = await launched(manager, FILES | {".stackd.yaml": settings, "compose.stackd.yaml": None})
        await source.push(WITH_CACHE)
        assert source.reviews == 0

    play(story)


@pytest.mark.needs("git")
def test_new_mirror_fetches_the_deployed_commit(tmp_path):
    repository = Repository(tmp_path / "shop")
    deployed = repository.commit(FILES)
    repository.commit(WITH_CACHE)
    source = GitSource(GitLocation(url=str(repository.path), allow_local=True), home=tmp_path / "mirror", environment={})

    async def review():
        snapshot = await source.snapshot()
        (needs,) = await commit_review.review_commit(snapshot, deployed, snapshot.open_earlier)
        assert "start cache again" in needs.message
        await source.close()

    asyncio.run(review())
