"""Which tags a source skips, above all after a rollback. In virtual time, with the real choice of tags."""

from dataclasses import replace
from types import SimpleNamespace

import pytest
from msgspec import structs

from stackd.api.control.revisions import ROLLBACK_REVISION, RollbackRevisionRequest
from stackd.api.control.service import STATUS
from stackd.api.rpc.method import Empty
from stackd.daemon.roles.sources import SourceController
from stackd.engine.admit.inputs import FreeStacks, PutSource, SuspendSource
from stackd.gitops.git import tag_selector
from stackd.gitops.git.tag_selector import TAG_REFS, parse_selector
from stackd.gitops.sources import followed_tags
from stackd.gitops.sources.followed_tags import FollowedTags
from stackd.manager.notify.topics import topics_of
from stackd.manager.sources.watching import known_tags
from stackd.manager.sources.watching.watcher import SourceWatcher
from tests.support.builders.gated_source import GatedSource
from tests.support.builders.live_manager import ANN, at_once, play
from tests.support.builders.planned_source import app
from tests.support.simulator.loop import VirtualClock


@pytest.fixture(autouse=True)
def without_threads(monkeypatch):
    monkeypatch.setattr(followed_tags, "asyncio", SimpleNamespace(to_thread=at_once))


class TaggedRepository(GatedSource):
    """Each tag has a commit of its own, in which `shop` has the tag's name as its image."""

    async def start(self, *tags, ref="tags:v*", **options):
        self.refs = {}
        await self.add(ref=ref, **options)
        self.restart()
        for tag in tags:
            await self.release(tag)
        return self

    @property
    def source(self):
        return self.manager.view.sources[self.name]

    def watcher(self):
        def find_running():
            return SourceController._running_tag(SimpleNamespace(_writer=self.manager.writer), self.source)

        followed = self.followed = FollowedTags(parse_selector(self.source.ref), self, self, find_running)
        return SourceWatcher(self.name, self, self.deployer(), VirtualClock(), listed_tags=lambda: followed.listing)

    async def remote_refs(self, pattern):
        return dict(self.refs)

    async def is_unchanged(self, prefix, listed):
        return False

    async def snapshot(self, commit=""):
        tag = await self.followed.choose()
        return replace(await super().snapshot(tag.commit), tag=tag.name)

    async def release(self, *tags, more=""):
        for tag in tags:
            self.refs[TAG_REFS + tag] = self._snapshot_of({"shop.yaml": app(tag, more)}).label
        await self.poll()

    async def delete(self, tag):
        del self.refs[TAG_REFS + tag]
        await self.poll()

    async def roll_back(self, tag):
        await self.manager.calls.call(ROLLBACK_REVISION, RollbackRevisionRequest(revision=tag), ANN)
        await self.manager.settle()
        await self.poll()

    async def submit(self, command):
        await self.manager.writer.execute(command)
        self.restart()
        await self.poll()

    async def set_ref(self, ref):
        await self.submit(PutSource(source=structs.replace(self.source, ref=ref), principal=ANN.principal))

    @property
    def running(self):
        return self.images()["shop"]

    async def skipped(self):
        problems = (await self.manager.calls.call(STATUS, Empty(), ANN)).problems
        found = [problem for problem in problems if "deploy the tag" in problem.what]
        assert topics_of(self.manager.view, found) == []
        return {problem.what.split()[-1]: problem.why for problem in found}


async def rolled_back(manager):
    repository = await TaggedRepository(manager).start("v1.0.0", "v1.1.0", "v1.2.0")
    await repository.roll_back("v1.0.0")
    return repository


@pytest.mark.parametrize("deletes_first", [False, True])
def test_deleting_a_tag_deploys_none_that_existed_at_the_rollback(deletes_first):
    async def story(manager):
        repository = await TaggedRepository(manager).start("v1.0.0", "v1.1.0", "v1.2.0")
        if deletes_first:
            await repository.delete("v1.2.0")
        await repository.release("v1.1.1")  # it never runs
        await repository.roll_back("v1.0.0")
        if not deletes_first:
            await repository.delete("v1.2.0")
        for tag in ("v1.1.1", "v1.1.0"):
            repository.restart()
            await repository.poll()
            assert (repository.running, repository.error.message) == ("v1.0.0", "")
            assert repository.source.hold is not None
            assert "before the rollback" in (await repository.skipped())[tag]
            assert "before the rollback" in str(await repository.plan())
            await repository.delete(tag)
        assert (repository.running, repository.source.hold, await repository.skipped()) == ("v1.0.0", None, {})

    play(story)


def test_deleting_a_tag_after_an_automatic_revert_deploys_none_that_has_failed_before():
    async def story(manager):
        repository = await TaggedRepository(manager).start("v1.0.0", reverts=True)
        for tag in ("v1.1.0", "v1.2.0"):
            await repository.release(tag, more="deploy: {placement: {constraints: [node.labels.a == b]}}")
            await manager.until(lambda: repository.running == "v1.0.0", 3600)
            await manager.settle()
        await repository.delete("v1.2.0")
        assert repository.running == "v1.0.0"
        assert "before the rollback" in (await repository.skipped())["v1.1.0"]

    play(story)


def test_a_hotfix_ends_no_hold_until_it_is_the_highest_tag():
    async def story(manager):
        repository = await rolled_back(manager)
        hold = repository.source.hold
        await repository.release("v1.0.1")
        assert await repository.skipped() == {"v1.0.1": "it is lower than v1.2.0"}
        await repository.delete("v1.2.0")
        assert (repository.running, repository.source.hold) == ("v1.0.0", hold)
        assert (await repository.skipped())["v1.0.1"] == "it is lower than v1.1.0"
        await repository.delete("v1.1.0")
        assert (repository.running, await repository.skipped()) == ("v1.0.1", {})

    play(story)


@pytest.mark.parametrize("way", ["higher tag", "moved tag", "retry all", "retry", "ref"])
def test_a_user_can_ask_for_a_release_after_the_deletion(way):
    async def story(manager):
        repository = await rolled_back(manager)
        await repository.delete("v1.2.0")
        if way == "higher tag":
            await repository.release("v1.1.1")
        elif way == "moved tag":
            await repository.release("v1.1.0", more="user: fixed")
        elif way == "retry all":
            await repository.submit(FreeStacks(source="main", stacks=(), principal=ANN.principal))
        elif way == "retry":
            await repository.submit(FreeStacks(source="main", stacks=("shop",), principal=ANN.principal))
        else:
            await repository.set_ref("tags:v1.1.*")
        assert (repository.running, await repository.skipped()) == ("v1.1.1" if way == "higher tag" else "v1.1.0", {})

    play(story)


def test_neither_a_suspension_nor_another_range_with_the_same_highest_tag_ends_the_protection():
    async def story(manager):
        repository = await rolled_back(manager)
        await repository.set_ref("tags:v1.*")
        await manager.writer.execute(SuspendSource(name="main", principal=ANN.principal))
        await repository.submit(SuspendSource(name="main", resume=True, principal=ANN.principal))
        await repository.delete("v1.2.0")
        assert repository.running == "v1.0.0"

    play(story)


def test_without_a_rollback_deleting_a_broken_tag_deploys_the_next():
    async def story(manager):
        repository = await TaggedRepository(manager).start("v1.0.0")
        await repository.release("v1.2.0", more="prots: []")
        await repository.release("v1.1.0")
        await repository.delete("v1.2.0")
        assert (repository.running, await repository.skipped()) == ("v1.1.0", {})

    play(story)


def test_a_new_skipped_tag_is_named_once_and_old_ones_never():
    async def story(manager):
        repository = await TaggedRepository(manager).start(ref="tags:v* <3")
        await repository.release("v1.0.0", "v2.0.0-rc.1", "v0.9.0")
        assert await repository.skipped() == {}
        await repository.release("v2.0.0-2", "v0.9.1", "v4.0.0", "various")
        named = await repository.skipped()
        assert (sorted(named), "pre-release" in named["v2.0.0-2"]) == (["v0.9.1", "v2.0.0-2"], True)
        index = manager.writer.applied.index
        repository.restart()
        await repository.poll()
        assert manager.writer.applied.index == index

        repository.refs[TAG_REFS + "v2"] = repository._snapshot_of({"shop.yaml": app("v2.0.0")}).label
        await repository.release("v2.0.0")
        assert (repository.running, await repository.skipped()) == ("v2.0.0", {})
        await repository.release("v2.1.0-rc.1")
        await manager.writer.execute(PutSource(source=structs.replace(repository.source, ref="main"), principal=ANN.principal))
        await repository.poll()
        assert repository.status.known_tags is None

    play(story)


def test_a_tag_that_moves_up_into_a_full_list_is_not_new(monkeypatch):
    for module in (tag_selector, known_tags):
        monkeypatch.setattr(module, "MAX_LISTED", 1)

    async def story(manager):
        repository = await rolled_back(manager)
        await repository.delete("v1.2.0")
        assert repository.running == "v1.0.0"
        await repository.release("v1.1.1")
        assert repository.running == "v1.1.1"

    play(story)
