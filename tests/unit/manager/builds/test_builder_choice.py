"""A source keeps its builder, and its admin gets only advice that the cluster can follow."""

from types import SimpleNamespace

import pytest

from stackd.api.agent.builds import BuildReport
from stackd.api.control.builders import CheckBuildersRequest
from stackd.manager.builds.builders import plan_builds
from stackd.manager.builds.handlers import BuilderHandlers
from tests.support.builders.live_manager import ANN, play
from tests.unit.manager.sources.builds.builds_support import FILES, Project, register


@pytest.mark.parametrize(("new_name", "stored"), [("web", "web"), ("host1", "node2"), ("node1", "node2")])
def test_a_builder_with_a_new_host_name_still_gets_the_builds(new_name, stored):
    async def story(manager):
        project = Project(manager)
        await register(project, 2)
        await project.add("main", builder="host2")
        await register(project, 2, hostname=new_name)
        await project.push(FILES)
        assert [job.node for job in plan_builds(project.view, ()).jobs] == ["node2"]
        assert project.view.sources["main"].builder == stored

    play(story)


def test_a_node_that_shared_the_builders_name_does_not_take_the_builds_along():
    async def story(manager):
        project = Project(manager)
        await project.add("main", builder="host1")
        await register(project, 2, hostname="host1")
        await register(project, 2)
        assert project.view.sources["main"].builder == "host1"

    play(story)


def test_a_drain_is_advised_only_if_there_is_another_node():
    async def ask(*_):
        return BuildReport()

    async def story(manager):
        project = Project(manager)
        await project.add("main", builder="host1")
        handlers = BuilderHandlers(lambda: project.view, lambda _: SimpleNamespace(queries=SimpleNamespace(ask=ask)), None)
        assert (await handlers.check(CheckBuildersRequest(), ANN)).items[0].hint == ""
        await register(project, 2)
        assert "drain" in (await handlers.check(CheckBuildersRequest(), ANN)).items[0].hint

    play(story)


def test_a_node_whose_name_was_the_builders_id_does_not_take_the_builds_along():
    async def story(manager):
        project = Project(manager)
        await project.add("main", builder="node1")
        await register(project, 2, hostname="node1")
        await register(project, 2)
        assert project.view.sources["main"].builder == "node1"

    play(story)
