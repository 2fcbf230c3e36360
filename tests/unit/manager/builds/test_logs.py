"""`stackd logs --build` reads what a builder has recorded, through the real handlers."""

import asyncio
from contextlib import suppress
from types import SimpleNamespace

import pytest

from stackd.agent.builds.logs import BuildLogs
from stackd.api.agent.messages import BUILD_ATTEMPTS
from stackd.api.control.build_logs import BUILD_LOGS, READ_BUILD_LOG, BuildLogPageRequest, BuildLogsRequest
from stackd.api.rpc.router import RpcRouter, handlers_of
from stackd.base.errors import StackdError, Unavailable
from stackd.manager.auth.authorization import Authorizer
from stackd.manager.builds.log_handlers import BuildLogHandlers
from stackd.manager.builds.remote_build import label_of
from stackd.manager.core.lookup import node_name
from tests.support.builders.live_manager import ANN, play
from tests.unit.manager.auth.stack_limits_support import CI
from tests.unit.manager.builds.runner_support import list_undeployed_commits
from tests.unit.manager.sources.builds.builds_support import FILES, Project


class Builder:
    def __init__(self, project, directory):
        self.is_connected = True
        self._project = project
        self._logs = BuildLogs(directory)

    async def ask(self, query, request):
        if not self.is_connected:
            raise Unavailable("manager.node.silent", "the node is not connected")
        return await (self._logs.attempts(request.stack) if query is BUILD_ATTEMPTS else self._logs.read(request))

    async def build(self, *lines, fails=False):
        """Run the wanted build, which prints a line each second."""
        (build,) = self._project.wanted()
        with suppress(StackdError):
            async with self._logs.recording(label_of(build)):
                for line in lines:
                    self._logs.add(line)
                    await asyncio.sleep(1)
                if fails:
                    raise StackdError("build.failed", "docker build failed")
        await (self._project.fail_builder() if fails else self._project.run_builder(lines[0]))


@pytest.fixture
def with_first_commit(tmp_path, monkeypatch):
    """Return a function that plays `story(project, builder, commit)` while the stack waits for its first build."""

    async def at_once(function, *arguments):
        return function(*arguments)

    monkeypatch.setattr(asyncio, "to_thread", at_once)

    async def main(manager, story):
        (node,) = manager.view.nodes.values()
        project = Project(manager)
        await project.add("main", builder=node_name(manager.view, node.id))
        list_undeployed_commits(project.sources["main"])
        builder = Builder(project, tmp_path)
        logs = handlers_of(BuildLogHandlers(lambda: project.view, lambda _node: SimpleNamespace(queries=builder)))
        project.calls = RpcRouter({**project.handlers, **logs}, access=Authorizer(lambda: project.view))
        await story(project, builder, await project.push(FILES))

    return lambda story: play(lambda manager: main(manager, story))


def test_each_commit_has_its_own_log_even_before_the_stack_exists(with_first_commit):
    async def story(project, builder, first):
        assert "has not started yet" in await project.run("logs shop --build", 0)
        await builder.build("Error: left-pad \033[2J", *["at frame"] * 30, fails=True)
        for name in ("shop", "shop_web"):
            output = await project.run(f"logs {name} --build", 0)
            assert "left-pad" in output
            assert "\033" not in output
        for option, frames in (("--tail 3", 2), ("--grep LEFT -i", 0), ("--until 2001-01-01T00:00:00Z", 0), ("-o json", 30)):
            assert (await project.run(f"logs shop --build {option}", 0)).count("at frame") == frames

        await project.push({"README": "Try again"})
        await builder.build("compiled")
        newest = await project.run("logs worker --build", 0)
        earlier = await project.run(f"logs shop --build --commit {first}", 0)
        assert ["compiled" in newest, "left-pad" in newest] == [True, False]
        assert ["compiled" in earlier, "left-pad" in earlier] == [False, True]
        assert "found no build log of blog" in await project.run("logs blog --build", 1)

    with_first_commit(story)


def test_following_waits_for_the_build_and_prints_each_line_once_through_a_lost_connection(with_first_commit):
    async def story(project, builder, _commit):
        following = asyncio.create_task(project.run("logs shop --build --follow", 0))
        await asyncio.sleep(2)
        lines = [f"step-{number}" for number in range(8)]
        building = asyncio.create_task(builder.build(*lines))
        for builder.is_connected in (True, False, True):
            await asyncio.sleep(2)
        await building
        assert [word for word in (await following).split() if word.startswith("step-")] == lines

    with_first_commit(story)


def test_a_commit_that_took_over_a_running_build_keeps_its_log(with_first_commit):
    async def story(project, builder, _commit):
        building = asyncio.create_task(builder.build(*["slow"] * 70, fails=True))
        await asyncio.sleep(1)
        second = await project.push({"README": "Meanwhile"})
        await building
        await project.push({"shop/src/code": "2"})
        assert "slow" in await project.run(f"logs shop --build --commit {second}", 0)

    with_first_commit(story)


def test_without_the_builder_the_last_lines_are_shown_with_a_warning(with_first_commit):
    async def story(project, builder, _commit):
        await builder.build("begun", fails=True)
        builder.is_connected = False
        output = await project.run("logs shop --build", 0)
        for part in ("is not connected", "only the last lines", "no such file"):
            assert part in output

    with_first_commit(story)


def test_a_log_is_read_only_through_its_own_stack(with_first_commit):
    async def story(project, builder, _commit):
        await builder.build("private", fails=True)
        assert "private" in await project.run("logs shop --build", 0, CI)
        assert await project.refusal(project.calls.call(BUILD_LOGS, BuildLogsRequest(stack="blog"), CI))
        (log,) = (await project.calls.call(BUILD_LOGS, BuildLogsRequest(stack="shop"), ANN)).items
        for request in (BuildLogPageRequest(stack="blog", id=log.id), BuildLogPageRequest(stack="shop", id="none")):
            assert await project.refusal(project.calls.call(READ_BUILD_LOG, request, ANN)) == "build.log.missing"

    with_first_commit(story)
