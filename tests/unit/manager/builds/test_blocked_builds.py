"""A build that waits for something other than its builder keeps no other build from it."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace

import pytest
from msgspec import structs

from stackd.api.agent.builds import EndBuild
from stackd.base.errors import StackdError, Unavailable
from stackd.engine.state.values import NodeState
from stackd.gitops.snapshot import Preview
from stackd.manager.builds import remote_build, runner
from stackd.manager.builds.builders import plan_builds
from stackd.manager.builds.runner import KEEP_BUILDER_SECONDS, BuildRunner
from stackd.manager.core.lookup import node_name
from tests.support.builders.live_manager import NODE, play
from tests.support.builders.planned_source import PlannedSource
from tests.unit.manager.sources.builds.builds_support import BUILDER, Project

BUILD_SECONDS = 100


class Leader:
    """A new leader's build queue. The stacks shop and blog have a source each, and shop's build is the older one."""

    def __init__(self, manager, monkeypatch):
        self.project = Project(manager)
        self.sources = {}
        self.snapshots = {}
        self.errors = {}
        """What each attempt of a stack's build raises."""
        self.running = set()
        self.built = []
        self.ended = []
        self.host_answers = asyncio.Event()
        self.builds = BuildRunner(self.snapshots.get, self._read_hotfix, None)
        session = SimpleNamespace(queries=SimpleNamespace(tell=self._tell))
        contents = SimpleNamespace(store=SimpleNamespace(claims=None))
        self.builds.attach(manager.writer, contents, lambda _node: session)
        monkeypatch.setattr(remote_build, "RemoteBuild", self._remote_build)
        monkeypatch.setattr(runner, "record_image", self._record)
        monkeypatch.setattr(runner, "import_in_thread", lambda _name: asyncio.sleep(0))

    async def push(self):
        for name in ("shop", "blog"):
            source = await PlannedSource(self.project.manager, name).add(builder=node_name(self.project.view, NODE))
            files = {".stackd.yaml": "build: true", f"{name}.yaml": "services: {web: {build: .}}", "Dockerfile": "FROM scratch"}
            await source.push(files)
            await asyncio.sleep(1)
            self.sources[name] = source

    async def read(self, *names):
        for name in names:
            self.snapshots[name] = replace(await self.sources[name].snapshot(), open_commit=object())
            await self.sources[name].sync()

    async def fail_to_read(self, name):
        async def fail():
            raise StackdError("source.git.failed", "git ls-remote: no route to host")

        poller = self.sources[name].watcher()
        poller._provider = SimpleNamespace(snapshot=fail)
        with pytest.raises(StackdError):
            await poller.sync_now()

    def build_of(self, name):
        return next(build for build in self.project.view.builds.values() if build.stack == name)

    def says(self, name):
        return self.builds.progress.describe(self.build_of(name).key)

    async def _read_hotfix(self, source, _commit):
        await self.host_answers.wait()
        return Preview(self.snapshots[source.name])

    def _tell(self, _query, request):
        assert isinstance(request.step, EndBuild)
        self.ended.append(request.build)

    def _remote_build(self, build, log, **_):
        async def run(_reserve):
            assert not self.running, "a builder has two builds"
            if build.stack in self.errors:
                raise self.errors[build.stack]
            log.activity = "building"
            self.running.add(build.stack)
            try:
                await asyncio.sleep(BUILD_SECONDS)
            finally:
                self.running.clear()
            return build.stack

        return SimpleNamespace(run=run, base_digests=())

    async def _record(self, _writer, _contents, key, content, *_, **__):
        self.built.append(content)
        await self.project._record(key, content, BUILDER)


@pytest.fixture
def with_leader(monkeypatch):
    def run(story):
        async def main(manager):
            leader = Leader(manager, monkeypatch)
            await leader.push()
            manager.writer.listen(leader.builds.controller.notice)
            failures = []
            running = asyncio.create_task(leader.builds.controller.run(failures.append))
            try:
                await story(leader)
            finally:
                running.cancel()
            assert not failures

        play(main)

    return run


@pytest.mark.parametrize("outage_seconds", [10, 1000], ids=["back during the other build", "back later"])
def test_a_source_that_cannot_be_read_keeps_no_builder_and_its_build_resumes(with_leader, outage_seconds):
    async def story(leader):
        await leader.fail_to_read("shop")
        await leader.read("blog")
        await asyncio.sleep(3)
        assert leader.running == {"blog"}
        assert leader.says("shop") == "waiting for the source shop, which cannot be read"

        await asyncio.sleep(outage_seconds)
        await leader.read("shop")
        await asyncio.sleep(3)
        if outage_seconds < BUILD_SECONDS:
            assert leader.running == {"blog"}
            assert leader.says("shop").startswith("waiting for another build")
        await asyncio.sleep(2 * BUILD_SECONDS)
        assert leader.built == ["blog", "shop"]

    with_leader(story)


def test_a_git_host_that_hangs_keeps_the_builder_only_briefly(with_leader):
    async def story(leader):
        await leader.read("blog")
        await asyncio.sleep(KEEP_BUILDER_SECONDS + 2)
        assert leader.running == {"blog"}
        assert leader.says("shop").startswith("waiting for the leader to read commit")

    with_leader(story)


def test_a_new_leader_continues_the_oldest_build_although_it_reads_another_source_first(with_leader):
    async def story(leader):
        await leader.read("blog")
        await asyncio.sleep(KEEP_BUILDER_SECONDS / 2)
        await leader.read("shop")
        await asyncio.sleep(KEEP_BUILDER_SECONDS)
        assert leader.running == {"shop"}
        assert not leader.ended

    with_leader(story)


def test_a_running_build_goes_on_when_its_source_can_no_longer_be_read(with_leader):
    async def story(leader):
        await leader.read("shop", "blog")
        await asyncio.sleep(3)
        del leader.snapshots["shop"]
        await leader.fail_to_read("shop")
        await asyncio.sleep(BUILD_SECONDS)
        assert leader.built == ["shop"]

    with_leader(story)


def test_a_hotfix_that_is_slow_to_read_keeps_the_builder_only_briefly(with_leader, monkeypatch):
    async def story(leader):
        monkeypatch.setattr(type(leader.build_of("shop")), "is_wanted_by_hotfix", property(is_unbuilt_shop))
        await leader.read("shop", "blog")
        await asyncio.sleep(KEEP_BUILDER_SECONDS + 2)
        assert leader.running == {"blog"}
        assert leader.says("shop").startswith("reading the hotfix")
        leader.host_answers.set()
        await asyncio.sleep(3 * BUILD_SECONDS)
        assert leader.built == ["blog", "shop"]

    def is_unbuilt_shop(build):
        return build.stack == "shop" and not build.images

    with_leader(story)


@pytest.mark.parametrize(
    ("error", "awaited"),
    [
        (StackdError("source.git.failed", "an object is missing"), "its commit"),
        (Unavailable("content.majority", "only 1 of 3 managers have the files"), "the managers"),
    ],
)
def test_a_build_that_keeps_failing_for_another_reason_than_its_builder_lets_others_pass(with_leader, error, awaited):
    async def story(leader):
        leader.errors["shop"] = error
        await leader.read("shop", "blog")
        await asyncio.sleep(BUILD_SECONDS + 3)
        assert leader.built == ["blog"]
        await asyncio.sleep(BUILD_SECONDS)
        assert leader.says("shop") == f"waiting for {awaited}: {error.message}"
        leader.errors.clear()
        await asyncio.sleep(2 * BUILD_SECONDS)
        assert leader.built == ["blog", "shop"]

    with_leader(story)


def test_a_queued_build_does_not_blame_another_build_for_a_builder_that_is_down(with_leader):
    async def story(leader):
        view = leader.project.manager.writer.store.fork().view
        view.node_statuses[NODE] = structs.replace(view.node_statuses[NODE], state=NodeState.DOWN)
        (reason,) = plan_builds(view, ()).waits.values()
        assert reason.endswith("which is down")

    with_leader(story)
