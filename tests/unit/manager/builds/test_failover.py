"""An automatic builder moves between managers. The controller is real, and a build on a node only takes time."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace

import pytest
from msgspec import structs

from stackd.api.agent.builds import BuildPhase, BuildReport
from stackd.api.control.sources import PUT_SOURCE, PutSourceRequest
from stackd.base.errors import Unavailable
from stackd.engine.admit.inputs import RecordBuildFailure, RegisterNode, RemoveNode, ReportNode, UpdateNode
from stackd.engine.state.values import SYSTEM, Availability, NodeState, Role
from stackd.manager.builds import remote_build, runner
from stackd.manager.builds.retries import FailedOnNode
from stackd.manager.images.builder_choice import source_builder
from tests.support.builders.engine import a_node
from tests.support.builders.live_manager import ANN, NODE, play
from tests.support.builders.planned_source import PlannedSource
from tests.unit.manager.sources.builds.builds_support import BUILDER, FILES, Project

BUILD_SECONDS = 100
NO_BASE = BuildReport(phase=BuildPhase.FAILED, error="docker build failed", code="build.failed", missing_bases=("base:1",))
NO_CLIENT = BuildReport(phase=BuildPhase.FAILED, error="no buildx", code="build.client")


class Site(Project):
    """The managers host2 to host4 have Docker, and the source starts on host2. host1 only runs the tasks."""

    def __init__(self, manager):
        super().__init__(manager)
        self.started = []
        self.failures = {}
        """The report with which each build fails, by host."""
        self._snapshot = None
        self._pushes = 0

    async def join(self, number, role=Role.MANAGER, **described):
        described = {"hostname": f"host{number}", "arch": "x86_64", "executors": ("docker",)} | described
        description = structs.replace(self.view.node_statuses[NODE].description, **described)
        node = structs.replace(a_node(number), role=role, availability=Availability.PAUSE)
        await self.change(RegisterNode(id=node.id, description=description, node=node))

    async def change(self, command):
        await self.execute(command)
        await asyncio.sleep(2)

    async def lose(self, number, state=NodeState.DOWN):
        await self.change(ReportNode(id=f"node{number}", state=state, message="heartbeat failure"))

    async def drain(self, number):
        await self.change(UpdateNode(id=f"node{number}", availability=Availability.DRAIN, principal=SYSTEM))

    async def demote(self, number):
        await self.change(UpdateNode(id=f"node{number}", role=Role.WORKER, principal=SYSTEM))

    async def remove(self, number):
        await self.demote(number)
        await self.change(RemoveNode(id=f"node{number}", force=True, principal=SYSTEM))

    async def configure(self, **fields):
        await self.calls.call(PUT_SOURCE, PutSourceRequest(name="main", **fields), ANN)

    async def add_neighbour(self, builder):
        await PlannedSource(self.manager, "secret").add(builder=builder)

    async def begin_build(self, files=None):
        self._pushes += 1
        self.sources["main"].commit(FILES | {"shop/src/code": str(self._pushes)} | (files or {}))
        self._snapshot = replace(await self.sources["main"].snapshot(), open_commit=object())
        await self.poll(5)

    async def finish_build(self):
        """Wait for the newest commit's build, and return the hosts whose images it has."""
        await asyncio.sleep(BUILD_SECONDS + 30)
        return [image.by.name for image in self.current_build.images]

    async def next_builders(self, files=None):
        await self.begin_build(files)
        return await self.finish_build()

    async def status(self):
        return await self.run("status", 0)

    @property
    def current_build(self):
        return next(build for build in self.view.builds.values() if build.is_current)

    def remote_build(self, *, node, **_):
        async def run(_reserve):
            self.started.append(node)
            if node in self.failures:
                raise FailedOnNode(node, self.failures[node])
            await asyncio.sleep(BUILD_SECONDS)
            return node

        return SimpleNamespace(run=run, base_digests=())

    async def record_image(self, _writer, _contents, key, content, principal, **fields):
        await self._record(key, content, principal, **fields)

    def session_of(self, node):
        status = self.view.node_statuses.get(node)
        if status is None or status.state is NodeState.DOWN:
            raise Unavailable("node.unknown", "the node has no session")

        async def check(_query, request, _seconds):
            if node.replace("node", "host") in self.failures:
                return BuildReport(error="" if request.step.images else "no buildx")
            return BuildReport(existing_images=request.step.images)

        return SimpleNamespace(queries=SimpleNamespace(ask=check, tell=lambda *_: None))

    def lead(self):
        """Start the controller of a new leader."""
        builds = runner.BuildRunner(lambda _: self._snapshot, None, None)
        builds.attach(self.manager.writer, SimpleNamespace(store=SimpleNamespace(claims=None)), self.session_of)
        self.manager.writer.listen(builds.controller.notice)
        self.controller = asyncio.create_task(builds.controller.run())


@pytest.fixture
def on_site(monkeypatch):
    async def main(manager, story):
        site = Site(manager)
        monkeypatch.setattr(remote_build, "RemoteBuild", site.remote_build)
        monkeypatch.setattr(runner, "record_image", site.record_image)
        monkeypatch.setattr(runner, "import_in_thread", lambda _name: asyncio.sleep(0))
        for number in (2, 3, 4):
            await site.join(number)
        await site.add("main", builder="host2", auto_builder=True)
        site.lead()
        try:
            await story(site)
        finally:
            site.controller.cancel()

    return lambda story: play(lambda manager: main(manager, story))


def test_a_short_absence_or_one_without_a_push_moves_nothing(on_site):
    async def story(site):
        await site.begin_build()
        await site.lose(2, NodeState.DISCONNECTED)
        assert await site.finish_build() == ["host2"]
        await site.lose(2)
        await site.join(2)
        assert await site.next_builders() == ["host2"]

    on_site(story)


@pytest.mark.parametrize("loss", [Site.lose, Site.drain, Site.demote, Site.remove])
def test_a_running_build_moves_to_the_predicted_manager(on_site, loss):
    async def story(site):
        await site.begin_build()
        assert source_builder(site.view, site.view.sources["main"], without="node2").node == "node3"
        await loss(site, 2)
        assert await site.finish_build() == ["host3"]
        assert site.started == ["host2", "host3"]

    on_site(story)


def test_the_source_stays_on_its_new_node_until_an_admin_names_the_first_again(on_site):
    async def story(site):
        configuration = site.view.sources["main"].configuration
        await site.lose(2)
        assert await site.next_builders() == ["host3"]
        assert site.view.sources["main"].configuration == configuration, "a move is no drift"
        await site.join(2)
        await site.configure(reverts=True)
        site.controller.cancel()
        site.lead()
        assert await site.next_builders() == ["host3"]
        assert "automatic, now host3" in await site.run("source inspect main", 0)
        await site.configure(builder="host2", auto_builder=True)
        assert await site.next_builders() == ["host2"]

    on_site(story)


def test_late_results_of_the_old_builder_are_discarded(on_site):
    async def story(site):
        await site.begin_build()
        await site.lose(2)
        build = site.current_build
        failure = RecordBuildFailure(build=build.key, attempt=build.attempt, error="x", principal=BUILDER, placed_on="node2")
        assert await site.refusal(site.execute(failure)) == "build.unwanted"
        assert await site.refusal(site._record(build.key, "late", BUILDER, placed_on="node2")) == "build.unwanted"
        assert site.current_build == build

    on_site(story)


def test_unsuitable_nodes_are_never_taken_and_status_says_why(on_site):
    async def story(site):
        assert await site.next_builders() == ["host2"]
        await site.poll()
        await site.join(3, arch="aarch64")
        await site.add_neighbour("host4")
        await site.join(5, Role.WORKER)
        await site.join(6, executors=("process",))
        await site.join(7)
        await site.drain(7)
        await site.lose(2)
        assert await site.next_builders() == []
        reasons = "host3 is not linux/amd64, host4 is the named builder of source secret, host6 has no Docker, host7 is drained"
        assert f"host2 is down, {reasons}" in await site.status()

    on_site(story)


@pytest.mark.parametrize(("was_shared", "successor"), [(True, "host2"), (False, "host4")])
def test_it_returns_to_a_named_builder_only_if_it_has_shared_that(on_site, was_shared, successor):
    async def story(site):
        if was_shared:
            await site.add_neighbour("host2")
        assert await site.next_builders() == ["host2"]
        await site.lose(2)
        assert await site.next_builders() == ["host3"]
        await site.join(2)
        if not was_shared:
            await site.add_neighbour("host2")
        await site.lose(3)
        assert await site.next_builders() == [successor]

    on_site(story)


def test_an_only_builder_also_builds_while_drained_and_for_another_platform(on_site):
    async def story(site):
        await site.remove(3)
        await site.remove(4)
        await site.drain(2)
        assert await site.next_builders({"shop/stack.yaml": "services: {web: {build: src, platform: linux/arm64}}"}) == [
            "host2"
        ]

    on_site(story)


async def _wait_for_base(site):
    site.failures = {"host3": NO_BASE, "host4": NO_BASE}
    await site.lose(2)
    assert await site.next_builders() == []
    assert site.started == ["host3", "host4"]
    assert site.current_build.state == "wanted"


def test_a_build_that_lacks_a_base_image_waits_for_the_first_builder(on_site):
    async def story(site):
        await _wait_for_base(site)
        assert "its first builder host2 is down, and host4 lacks the base image base:1 or a login" in await site.status()
        assert "waiting for a builder" in await site.run("source ls", 0)
        await site.join(2)
        assert await site.finish_build() == ["host2"]

    on_site(story)


def test_the_wait_ends_when_another_manager_gets_the_base_image(on_site):
    async def story(site):
        await _wait_for_base(site)
        del site.failures["host3"]
        assert await site.finish_build() == ["host3"]

    on_site(story)


@pytest.mark.parametrize("end", [Site.join, Site.remove])
def test_a_base_image_that_no_builder_can_supply_fails_the_build(on_site, end):
    async def story(site):
        await _wait_for_base(site)
        site.failures["host2"] = NO_BASE
        await end(site, 2)
        assert site.current_build.state == "failed"

    on_site(story)


def test_broken_code_fails_on_the_new_node_without_a_wait(on_site):
    async def story(site):
        site.failures["host3"] = structs.replace(NO_BASE, missing_bases=())
        await site.lose(2)
        await site.begin_build()
        assert (site.current_build.state, site.started) == ("failed", ["host3"])

    on_site(story)


def test_managers_without_a_client_are_passed_over_until_none_is_left(on_site):
    async def story(site):
        site.failures = {"host2": NO_CLIENT, "host3": NO_CLIENT}
        assert await site.next_builders() == ["host4"]
        site.failures["host4"] = NO_CLIENT
        await site.begin_build()
        assert "no buildx" in site.current_build.error

    on_site(story)


def test_a_build_that_brings_down_each_node_is_given_up(on_site):
    async def story(site):
        await site.begin_build()
        for number in (2, 3, 2):
            await site.lose(number)
            await site.join(number)
        assert await site.finish_build() == []
        assert "went down 3 times" in site.current_build.error

    on_site(story)


def test_a_named_builder_stays_even_if_it_is_called_auto(on_site):
    async def story(site):
        await site.join(4, hostname="auto")
        await site.configure(builder="auto")
        assert await site.next_builders() == ["auto"]
        assert source_builder(site.view, site.view.sources["main"], without="node4").obstacle == "its builder auto is down"
        await site.lose(4)
        assert "`stackd source update main --auto-builder`" in await site.run("why auto", 0), "before any push"
        assert await site.next_builders() == []
        await site.remove(4)
        status = await site.status()
        assert "`stackd source update main --auto-builder`" in status
        assert "bring" not in status
        await site.run("source update main --auto-builder --detach", 0)
        assert await site.finish_build() == ["host2"]

    on_site(story)
