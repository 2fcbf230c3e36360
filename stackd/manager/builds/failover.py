"""Stores which node of an automatic builder has a build, and what a node lacks for it (design/builds)."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

from stackd.api.agent.builds import BuildReport
from stackd.base.errors import StackdError
from stackd.base.ids import NodeId
from stackd.engine.admit.inputs import PlaceBuild, ReportBuilderLack
from stackd.engine.state.model.builds import Build
from stackd.engine.state.values.auto_builder import BuilderLack
from stackd.manager.builds.builders import BuildJob, runnable_builds
from stackd.manager.builds.retries import FailedOnNode
from stackd.manager.core.writer import Writer
from stackd.manager.images.builder_choice import AutoBuilder

MAX_LOSSES = 3
"""Number of times that a build may lose its node. The build itself may be what brings the managers down."""

LACK_POLL_SECONDS = 20.0

CheckNode = Callable[[NodeId, tuple[str, ...]], Awaitable[BuildReport]]
"""Asks a node which of some images it can get or, without any, whether it can build."""


async def place(writer: Writer, job: BuildJob) -> None:
    """Store that only a job's node may finish its build. Raises StackdError if the build has lost too many."""
    source = writer.view.sources.get(job.build.source)
    if source is None or not job.is_automatic:
        return
    history = AutoBuilder(writer.view, source, job.build).history_after(job.node)
    await writer.submit(PlaceBuild(build=job.build.key, attempt=job.build.attempt, history=history))
    build = writer.view.builds.get(job.build.key)
    if build is not None and build.placement is not None and build.placement.losses >= MAX_LOSSES:
        message = f"the build's node went down {MAX_LOSSES} times"
        raise StackdError("build.interrupted", message, hint="check the managers' memory and logs")


async def pass_on(writer: Writer, job: BuildJob, error: StackdError) -> bool:
    """Leave a build to another node if it has failed for what its node lacks. Return False if the failure stands."""
    if not job.is_automatic or not isinstance(error, FailedOnNode):
        return False
    if not error.report.missing_bases and error.report.code != "build.client":
        return False
    source = writer.view.sources.get(job.build.source)
    build = writer.view.builds.get(job.build.key)
    if source is None or build is None or not source.auto_builder:
        return False
    lack = BuilderLack(node=job.node, images=error.report.missing_bases)
    if not AutoBuilder(writer.view, source, build).may_pass_on(lack):
        return False
    await writer.submit(ReportBuilderLack(build=build.key, attempt=job.build.attempt, lack=lack))
    return True


def lack_jobs(writer: Writer, check: CheckNode) -> dict[str, Callable[[], Awaitable[None]]]:
    """Return a job for `Controller.keep_jobs` for each lack of a waiting build, which notices its end."""
    jobs: dict[str, Callable[[], Awaitable[None]]] = {}
    for source in writer.view.sources.values():
        if not source.auto_builder:
            continue
        for build in runnable_builds(writer.view, source):
            if build.placement is None:
                continue
            for lack in build.placement.lacks:
                jobs[f"lack {build.key}/{build.attempt}@{lack.node}"] = partial(_report_end, writer, check, build, lack)
    return jobs


async def _report_end(writer: Writer, check: CheckNode, build: Build, lack: BuilderLack) -> None:
    has_ended = False
    while not has_ended:
        await asyncio.sleep(LACK_POLL_SECONDS)
        with suppress(StackdError):  # the node is asked again
            report = await check(lack.node, lack.images)
            has_ended = not report.error and report.existing_images == lack.images
    await writer.submit(ReportBuilderLack(build=build.key, attempt=build.attempt, lack=lack, has_ended=True))
