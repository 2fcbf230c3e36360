"""The real build controller, with a builder whose results a test decides."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace

from stackd.api.agent.builds import BuildPhase, BuildReport
from stackd.manager.builds.retries import FailedOnNode
from stackd.manager.builds.runner import BuildRunner
from stackd.manager.core.lookup import node_name
from tests.support.builders.live_manager import play
from tests.unit.manager.sources.builds.builds_support import BUILDER, Project


class ScriptedBuilder(BuildRunner):
    """Each build takes `seconds`, and fails with `code` unless that is None. `starts` has their times."""

    def __init__(self, project):
        super().__init__(None, None, None)
        self.code = "build.failed"
        self.seconds = 10
        self.room_bytes = 100 << 20
        self.starts = []
        self._project = project
        session = SimpleNamespace(queries=SimpleNamespace(ask=self._report_room, tell=lambda *_: None))
        self.attach(project.manager.writer, None, lambda _node: session)

    async def _report_room(self, *_):
        return BuildReport(room_bytes=self.room_bytes)

    async def _run(self, job):
        self.starts.append(asyncio.get_running_loop().time())
        output = self.progress.open(job.build.key)
        await asyncio.sleep(self.seconds)
        if self.code is None:
            await self._project._record(job.build.key, "built", BUILDER)
            return
        report = BuildReport(phase=BuildPhase.FAILED, error="it broke", code=self.code, room_bytes=self.room_bytes)
        await self._record_failure(job, FailedOnNode("node1", report), output)


def list_undeployed_commits(source):
    """Give a source's snapshots a log of commits, as git has. Only then does the history list those that wait."""
    read = source.snapshot

    async def commits_since(_commit):
        return ()

    async def snapshot(commit=""):
        return replace(await read(commit), commits_since=commits_since)

    source.snapshot = snapshot


def with_builder(story):
    """Play `story(project, builder)` once the first commit is deployed."""

    async def main(manager):
        (node,) = manager.view.nodes.values()
        project = await Project(manager).start(builder=node_name(manager.view, node.id))
        list_undeployed_commits(project.sources["main"])
        builder = ScriptedBuilder(project)
        manager.writer.listen(builder.controller.notice)
        running = asyncio.create_task(builder.controller.run())
        try:
            await story(project, builder)
        finally:
            running.cancel()

    play(main)
