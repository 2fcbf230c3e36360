"""Each builder gets one build at a time, and users see what happens to each."""

from types import SimpleNamespace

from stackd.api.control.builders import BuildOutputRequest
from stackd.api.control.service import STATUS
from stackd.api.rpc.method import Empty
from stackd.api.views import WaitView
from stackd.cli.wait.build_output import BuildOutputs
from stackd.manager.builds.builders import plan_builds
from stackd.manager.builds.handlers import BuilderHandlers
from stackd.manager.builds.progress import BuildProgress
from stackd.manager.core.lookup import node_name
from tests.support.builders.live_manager import ANN, play
from tests.unit.manager.sources.builds.builds_support import Project

SECOND_STACK = {"admin/stack.yaml": "services:\n  web: {build: .}\n", "admin/Dockerfile": "FROM scratch"}


async def with_a_wanted_build(manager, builder=""):
    (node,) = manager.view.nodes.values()
    project = await Project(manager).start(builder=builder or node_name(manager.view, node.id))
    await project.push({"shop/src/code": "2"})
    return project


def test_a_builder_keeps_its_running_build_and_else_takes_the_oldest():
    async def story(manager):
        project = await with_a_wanted_build(manager)
        (first,) = plan_builds(project.view, ()).jobs
        await project.push(SECOND_STACK)

        queue = plan_builds(project.view, ())
        assert [job.id for job in queue.jobs] == [first.id]
        assert ["another build" in reason for reason in queue.waits.values()] == [True]
        later = first._replace(build=project.wanted()[1])
        assert plan_builds(project.view, {later.id}).jobs == [later]

        await project.push({"shop/src/code": "3"})
        assert [job.id for job in plan_builds(project.view, {first.id}).jobs] == [later.id]

    play(story)


def test_a_build_waits_for_an_unknown_builder_and_status_asks_for_action():
    async def story(manager):
        project = await with_a_wanted_build(manager, "absent")

        assert plan_builds(project.view, ()).jobs == []
        (problem,) = (await project.calls.call(STATUS, Empty(), ANN)).problems
        assert (problem.level, problem.why) == ("act", 'its builder is unknown: no node named "absent"')

    play(story)


def test_status_has_the_step_and_only_the_stack_of_a_build_reads_its_output():
    async def story(manager):
        project = await with_a_wanted_build(manager)
        (build,) = project.wanted()
        progress = BuildProgress()
        log = progress.open(build.key)
        log.activity = "building on node1"
        log.add(["#7 [assets  2/12] RUN make"], 1)

        status = progress.add_to(await project.calls.call(STATUS, Empty(), ANN))
        assert status.problems[0].why == status.sources[0].waits[0].progress == "building on node1, step 2 of 12"
        handlers = BuilderHandlers(lambda: project.view, None, progress)
        assert (await handlers.output(BuildOutputRequest(stack="shop", build=build.key), ANN)).lines == tuple(log.lines)
        assert (await handlers.output(BuildOutputRequest(stack="blog", build=build.key), ANN)).lines == ()

    play(story)


def test_a_command_prints_each_line_once_also_after_a_new_start_and_at_the_end():
    log = BuildProgress().open("key")

    def answer(_method, request):
        return SimpleNamespace(lines=log.lines_from(request.run, request.first_line), run=log.run, next_line=log.next_line)

    outputs = BuildOutputs(SimpleNamespace(call=answer))
    waits = [WaitView(stack="shop", reason="build", since=None, until=None, build="key", progress="building")]
    log.follow("first")
    log.add(["one", "two"], 2)
    assert outputs.read(waits) == ["shop | one", "shop | two"]
    assert outputs.read(waits) == []
    log.follow("second")
    log.add(["again"], 1)
    assert outputs.read(waits) == ["shop | again"]
    log.add(["last"], 2)
    assert outputs.read([]) == ["shop | last"]
