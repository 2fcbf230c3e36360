"""A build is the first phase of its deployment, wherever a user looks."""

import asyncio
import json

from stackd.api.control.service import HISTORY, HistoryRequest
from stackd.manager.notify.pending import statuses_due
from tests.support.builders.live_manager import ANN
from tests.support.builders.planned_source import app
from tests.unit.manager.builds.runner_support import with_builder


def commit_status(project, commit):
    due = statuses_due(project.view, project.view.sources["main"], (), project.view.now)
    return next(status.description for status, _ in due if status.commit == commit)


async def history(project):
    return (await project.calls.call(HISTORY, HistoryRequest(passed=True), ANN)).items


def test_a_commit_is_building_and_then_failed_and_history_keeps_that():
    async def story(project, builder):
        builder.seconds = 100
        commit = await project.push({"shop/src/code": "2"})
        for line in ("history", "history shop", "source ls"):
            assert "building" in await project.run(line, 0)
        assert "progress: building shop_web" in await project.run("status", 0)
        assert commit_status(project, commit) == "building shop_web, shop_worker"

        await asyncio.sleep(50)
        command = f"`stackd logs shop --build --commit {commit[:8]}`"
        for line in ("history", "source ls", "status"):
            assert "build failed" in await project.run(line, 0)
        assert command in await project.run("status", 0)
        assert command in await project.run("sync main --wait", 5)
        assert commit_status(project, commit).startswith(f"build failed ({command})")
        assert (await history(project))[0].result == "waiting"

        await project.push({"shop/src/code": "1", "README": "reverted"})
        assert "build failed" in await project.run("history", 0)
        assert command in await project.run(f"history {commit}", 0)
        shown = json.loads(await project.run(f"history {commit} -o json", 0))
        assert (shown["result"], shown["builds"][0]["message"]) == ("overtaken", "on node1: it broke")

    with_builder(story)


def test_a_retry_clears_the_failure_of_a_partly_deployed_commit_and_its_time_counts_once():
    async def story(project, builder):
        await project.push({"shop/src/code": "2", "blog/stack.yaml": app("blog:2")})
        assert "partly deployed, build failed" in await project.run("history", 0)
        builder.code = None
        await asyncio.sleep(60)
        await project.poll()
        assert "build failed" not in await project.run("history", 0)
        await project.push({"shop/stack.yaml": "services: {web: {build: ./src}, worker: {image: shop-web, user: ann}}"})
        phases = [{phase.name: round(phase.seconds) for phase in entry.phases} for entry in await history(project)]
        assert [spent.get("build") for spent in phases[:3]] == [None, 3 * builder.seconds + 15 + 60, None]

    with_builder(story)
