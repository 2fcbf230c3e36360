"""The leader's controller that runs the wanted builds of sources on their builders, and records each image or failure."""

from __future__ import annotations

import asyncio
import logging
import shutil
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

from stackd.api.agent.builds import BuildReport, BuildRequest, BuildStep, CheckBuilder, EndBuild
from stackd.api.agent.messages import BUILD_STEP
from stackd.base.errors import StackdError, Unavailable
from stackd.base.ids import NodeId
from stackd.engine.admit.commands.images.builds import LAST_LINES
from stackd.engine.admit.inputs import RecordBuildFailure
from stackd.engine.state.model import Cluster, Node, Source
from stackd.engine.state.model.builds import Build, FailureKind
from stackd.engine.state.sources.previews import origin_of_source
from stackd.engine.state.status import NodeStatus, SourceStatus
from stackd.engine.state.values import Principal, PrincipalKind
from stackd.gitops.snapshot import Preview, SourceSnapshot
from stackd.images.preview_access import with_source_name
from stackd.manager.builds.builders import BuildJob, base_images_of, plan_builds
from stackd.manager.builds.failover import lack_jobs, pass_on, place
from stackd.manager.builds.image_checks import with_checked_images
from stackd.manager.builds.progress import BuildLog, BuildProgress
from stackd.manager.builds.retries import FailedOnNode, failure_kind, retry_jobs
from stackd.manager.builds.room import build_with_room, reservation
from stackd.manager.builds.secrets import open_secrets
from stackd.manager.core.controller import Controller
from stackd.manager.core.interfaces import BlobSealer
from stackd.manager.core.lookup import node_name
from stackd.manager.core.writer import Writer
from stackd.manager.dispatcher.session import SessionLookup
from stackd.manager.images.builder_choice import choose_builder
from stackd.manager.images.built import record_image
from stackd.manager.images.content_replicator import ContentReplicator
from stackd.manager.images.registry_logins import logins_of
from stackd.util.imports import import_in_thread
from stackd.util.retry import Backoff

log = logging.getLogger(__name__)

STEP_SECONDS = 240.0
"""Time for a node's answer to one step. The first may have to wait while the build before it is cleaned up."""

RETRY_SECONDS = 1.0
INTERVAL_SECONDS = 30.0

KEEP_BUILDER_SECONDS = 10.0
"""Time for which a job keeps its builder while its commit is read. A new leader thus finds the build still running."""

_OTHER_WAITS = {
    "source.git.failed": "its commit",  # a new mirror is being fetched
    "source.starting": "its commit",
    "content.majority": "the managers",
}
"""The codes of the passing errors that aren't due to the builder, each with what the build then waits for."""

MAX_STARTS = 3
"""Number of times that Docker is started for one build. The build itself may be what brings its node down."""


class BuildRunner:
    """Runs one build at a time on each builder. `last_snapshot` returns the commit that a source's poller has read,
    and `read_commit` reads that of a hotfix.

    Call `attach` before the controller runs.
    """

    _writer: Writer
    _contents: ContentReplicator
    _session_of: SessionLookup

    def __init__(
        self,
        last_snapshot: Callable[[str], SourceSnapshot | None],
        read_commit: Callable[[Source, str], Awaitable[Preview]],
        sealer: BlobSealer,
    ) -> None:
        self._read_commit = read_commit
        self.progress = BuildProgress()
        self._last_snapshot = last_snapshot
        self._sealer = sealer
        self._jobs: dict[str, BuildJob] = {}
        """The jobs that have a builder."""
        self._started: dict[str, BuildJob] = {}
        """Those, and the blocked ones."""
        self._blocked: set[str] = set()
        """The IDs of the jobs that leave their builder to others, because they wait for something else."""
        watches = (Build, Cluster, Node, NodeStatus, Source, SourceStatus)
        self.controller = Controller("builds", self.reconcile, watches, INTERVAL_SECONDS)

    def attach(self, writer: Writer, contents: ContentReplicator, session_of: SessionLookup) -> None:
        self._writer = writer
        self._contents = contents
        self._session_of = session_of

    async def reconcile(self) -> None:
        queue = plan_builds(self._writer.view, self._jobs, self._blocked)
        started = {job.id: job for job in (*queue.jobs, *queue.blocked)}
        for job_id, job in self._started.items():
            if job_id not in started:
                self._end(job)
        self._started = started
        self._jobs = {job.id: job for job in queue.jobs}
        self.progress.waits = queue.waits
        builds = {job.id: partial(self._run, job) for job in started.values()}
        retries = retry_jobs(self._writer, self._measure_room)
        self.controller.keep_jobs({**builds, **retries, **lack_jobs(self._writer, self._check_node)})

    def _end(self, job: BuildJob) -> None:
        """Tell the node that a build is over. A leader that only steps down doesn't, so that the next one can continue."""
        with suppress(Unavailable):  # the node gives the build up by itself
            self._session_of(job.node).queries.tell(BUILD_STEP, BuildRequest(build=job.id, step=EndBuild()))

    async def _run(self, job: BuildJob) -> None:
        output = self.progress.open(job.build.key)
        output.activity = f"starting on {self._node_name(job)}"
        try:
            await import_in_thread("stackd.manager.builds.remote_build")
            await self._build_until_answered(job, output)
        except StackdError as error:
            if not await pass_on(self._writer, job, error):
                await self._record_failure(job, error, output)
        finally:
            output.activity = ""
            self._blocked.discard(job.id)

    async def _build_until_answered(self, job: BuildJob, output: BuildLog) -> None:
        """Build and record the image, through lost connections and restarts of the node. Raises the build's StackdError."""
        started = set()
        backoff = Backoff(RETRY_SECONDS, INTERVAL_SECONDS)
        while True:
            try:
                if job.is_preview:  # a step that fills the disk must not cost production its old images
                    return await self._build(job, output)
                return await build_with_room(partial(self._build, job, output), job.node, self._contents)
            except StackdError as error:
                output.step = ""
                if awaited := _OTHER_WAITS.get(error.code):
                    output.activity = f"waiting for {awaited}: {error.message}"
                    await self._pause(job, backoff.next_delay())
                    continue
                if not isinstance(error, Unavailable):
                    raise
                output.activity = f"waiting for the builder {self._node_name(job)}: {error.message}"
                if output.next_line:
                    started.add(output.run)
                if len(started) >= MAX_STARTS:
                    message = f"the build on {self._node_name(job)} was interrupted {MAX_STARTS} times"
                    raise StackdError("build.interrupted", message, hint="check that node's memory and log") from error
            await asyncio.sleep(RETRY_SECONDS)

    async def _pause(self, job: BuildJob, seconds: float) -> None:
        """Leave the builder to others for a while. The next attempt may fail too, so it displaces not even a retry."""
        self._release_builder(job)
        await asyncio.sleep(seconds)
        while any(other.node == job.node for other in self._jobs.values()):
            await asyncio.sleep(RETRY_SECONDS)
        await self._regain_builder(job)

    def _release_builder(self, job: BuildJob) -> None:
        if job.id not in self._blocked:
            self._blocked.add(job.id)
            self.controller.wake()

    async def _regain_builder(self, job: BuildJob) -> None:
        """Return once a job has its builder. If that is busy, `reconcile` cancels the job and queues it again."""
        self._blocked.discard(job.id)
        while job.id not in self._jobs:
            self.controller.wake()
            await asyncio.sleep(RETRY_SECONDS)

    async def _build(self, job: BuildJob, output: BuildLog) -> None:
        from stackd.manager.builds.remote_build import RemoteBuild  # lazy: most clusters have no builder

        self._session_of(job.node)  # before the commit is read in vain
        await place(self._writer, job)
        snapshot = await self._wait_for_commit(job, output)
        view = self._writer.view
        build = self._build_of(job)
        origin = origin_of_source(view, build.source)
        if job.is_preview and origin is None:
            raise StackdError("build.unwanted", "the build's pull request was closed")
        assert snapshot.open_commit is not None
        remote = RemoteBuild(
            build=build,
            node=self._node_name(job),
            ask=partial(self._ask, job),
            bases=base_images_of(view, build),
            open_commit=snapshot.open_commit,
            secrets=open_secrets(self._writer.view, self._sealer, build, snapshot),
            logins=logins_of(view, self._sealer, origin),
            checks_bases=job.is_automatic and not job.is_preview,
            is_preview=job.is_preview,
            store=self._contents.store,
            log=output,
        )
        with reservation(self._contents) as reserve:
            content = await remote.run(reserve)
            base_digests = tuple(remote.base_digests)
            await record_image(
                self._writer,
                self._contents,
                build.key,
                content,
                self._principal(job),
                base_digests=base_digests,
                placed_on=job.placed_on,
            )

    def _build_of(self, job: BuildJob) -> Build:
        """Return a job's current record. Its commit moves on while its inputs stay."""
        return self._writer.view.builds.get(job.build.key) or job.build

    async def _wait_for_commit(self, job: BuildJob, output: BuildLog) -> SourceSnapshot:
        """Return a commit that has a job's files. Other jobs get the builder meanwhile, unless it is read soon."""
        timer = asyncio.get_running_loop().call_later(KEEP_BUILDER_SECONDS, self._release_builder, job)
        try:
            while (snapshot := await self._find_commit(job, output)) is None:
                await asyncio.sleep(RETRY_SECONDS)
        finally:
            timer.cancel()
        output.activity = f"starting on {self._node_name(job)}"
        await self._regain_builder(job)
        return snapshot

    async def _find_commit(self, job: BuildJob, output: BuildLog) -> SourceSnapshot | None:
        """Return a commit that has a job's files, or None if the source's poll has yet to bring it."""
        build = self._build_of(job)
        source = self._writer.view.sources.get(build.source)
        if source is not None and build.is_wanted_by_hotfix:
            output.activity = f"reading the hotfix {build.hotfix[:12]}"
            return await self._find_hotfix(source, build.hotfix)
        snapshot = self._last_snapshot(build.source)
        if snapshot is not None and snapshot.label == build.commit and snapshot.open_commit is not None:
            return snapshot
        status = self._writer.view.source_statuses.get(build.source)
        if status is not None and status.error_code.startswith(("source.git.", "source.ref.")):
            output.activity = f"waiting for the source {build.source}, which cannot be read"
            self._release_builder(job)
        else:
            output.activity = f"waiting for the leader to read commit {build.commit[:12]}"
        return None

    async def _find_hotfix(self, source: Source, commit: str) -> SourceSnapshot:
        """Read a hotfix, which checks its signature again. An error isn't retried, because its branch may be gone."""
        failure = f"cannot read the hotfix {commit[:12]}"
        try:
            snapshot = (await self._read_commit(source, commit)).snapshot
        except StackdError as error:
            raise StackdError("build.failed", f"{failure}: {error.message}") from error
        if snapshot.open_commit is None:
            raise StackdError("build.failed", "; ".join((failure, *(problem.message for problem in snapshot.problems))))
        return snapshot

    async def _ask(self, job: BuildJob, step: BuildStep) -> BuildReport:
        return await self._session_of(job.node).queries.ask(BUILD_STEP, BuildRequest(build=job.id, step=step), STEP_SECONDS)

    async def _record_failure(self, job: BuildJob, error: StackdError, output: BuildLog) -> None:
        log.info("build failed: services=%s code=%s reason=%s", job.build.subject, error.code, error.message)
        last_lines = tuple(filter(None, output.lines))[-LAST_LINES:]
        kind = failure_kind(error, last_lines)
        room_bytes = 0
        if isinstance(error, FailedOnNode):
            room_bytes = error.report.room_bytes
        elif kind is FailureKind.STORE_FULL:
            room_bytes = await self._measure_room(job.build, kind)
        hint = error.hint
        if (origin := origin_of_source(self._writer.view, job.build.source)) is not None:
            hint = with_source_name(hint, origin.parent)
        failure = RecordBuildFailure(
            build=job.build.key,
            attempt=job.build.attempt,
            error=f"{error.message} ({hint})" if hint else error.message,
            last_lines=last_lines,
            principal=self._principal(job),
            kind=kind,
            room_bytes=room_bytes,
            placed_on=job.placed_on,
        )
        if not job.is_preview:  # the look would use every login
            failure = await with_checked_images(failure, self._writer.view, self._sealer, partial(self._ask, job))
        await self._writer.submit(failure)  # which is refused if a newer commit has come

    async def _measure_room(self, build: Build, kind: FailureKind) -> int:
        view = self._writer.view
        with suppress(StackdError, OSError):  # it is measured again soon
            if kind is FailureKind.STORE_FULL:
                return shutil.disk_usage(self._contents.store.directory).free
            if (source := view.sources.get(build.source)) is not None:
                session = self._session_of(choose_builder(view, source, build).node)
                request = BuildRequest(build="", step=CheckBuilder(only_room=True))
                return (await session.queries.ask(BUILD_STEP, request, STEP_SECONDS)).room_bytes
        return 0

    async def _check_node(self, node: NodeId, images: tuple[str, ...]) -> BuildReport:
        logins = logins_of(self._writer.view, self._sealer)
        request = BuildRequest(build="", step=CheckBuilder(images=images, logins=logins))
        return await self._session_of(node).queries.ask(BUILD_STEP, request, STEP_SECONDS)

    def _node_name(self, job: BuildJob) -> str:
        return node_name(self._writer.view, job.node)

    def _principal(self, job: BuildJob) -> Principal:
        return Principal(kind=PrincipalKind.NODE, name=self._node_name(job))
