"""Answers the leader's queries (`api.agent.query`)."""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress

from msgspec.structs import replace

from stackd.agent.builds.requests import NO_DOCKER, BuildRequests
from stackd.agent.executor.base import Executor
from stackd.agent.ingress import IngressNode
from stackd.agent.routing_mesh import RoutingMeshNode
from stackd.agent.tasks.runner import TaskRunner
from stackd.agent.tasks.task_set import TaskSet
from stackd.agent.usage.host import measure_host
from stackd.agent.usage.recorder import HistoryRecorder
from stackd.agent.usage.sampler import UsageSampler
from stackd.agent.volumes.changed_files import ImageComparer
from stackd.agent.volumes.data_paths import ImageReader, find_files
from stackd.api.agent.build_logs import BuildAttempts, BuildAttemptsRequest, BuildLines, BuildLinesRequest
from stackd.api.agent.builds import BuildReport, BuildRequest
from stackd.api.agent.data_paths import (
    ChangedFilesReport,
    ChangedFilesRequest,
    FileConflictsReport,
    FileConflictsRequest,
    FilesReport,
    FilesRequest,
    ImageSettingsReport,
    ImageSettingsRequest,
)
from stackd.api.agent.images import LocalImagesReport, LocalImagesRequest, PrefetchRequest, PrefetchResponse
from stackd.api.agent.layers import LOOK_SECONDS, LayersReleased, LookReport, LookRequest, ReleaseLayersRequest, TaskFinding
from stackd.api.agent.messages import (
    BUILD_ATTEMPTS,
    BUILD_LINES,
    BUILD_STEP,
    CHANGED_FILES,
    FILE_CONFLICTS,
    HAS_FILES,
    HOST_USAGE,
    IMAGE_SETTINGS,
    KEPT_REQUESTS,
    LOCAL_IMAGES,
    LOOK_AT_TASKS,
    NETWORK_STATUS,
    NODE_HISTORY,
    PREFETCH,
    RELEASE_LAYERS,
    SEND_PROBES,
    SWARM_STEP,
    USAGE,
)
from stackd.api.agent.networks import NetworkReport, NetworkStatusRequest
from stackd.api.agent.new_hosts import ProbesSent, SendProbesRequest
from stackd.api.agent.query import QueryRequest, QueryResponse, query_handlers
from stackd.api.agent.requests import KeptRequestsReport, KeptRequestsRequest
from stackd.api.agent.swarm_migration import SwarmMigrationRequest, SwarmMigrationResponse
from stackd.api.agent.usage import HostUsageReport, HostUsageRequest, UsageReport, UsageRequest
from stackd.api.agent.usage_history import NodeHistoryReport, NodeHistoryRequest
from stackd.base.errors import StackdError
from stackd.net.probes.new_host import send_probe
from stackd.spec.stack import ContainerSpec

log = logging.getLogger(__name__)

MAX_PARALLEL_LOOKS = 4
"""Each look at a task's files has a thread."""


class QueryHandlers:
    """One handler for each query. An exception ends the session, so a handler returns an expected error in its response."""

    def __init__(
        self,
        executor: Executor,
        tasks: TaskSet,
        mesh: RoutingMeshNode,
        builds: BuildRequests | None = None,
        ingress: IngressNode | None = None,
        recorder: HistoryRecorder | None = None,
    ) -> None:
        self._ingress = ingress
        self._builds = builds
        self._executor = executor
        self._tasks = tasks
        self._mesh = mesh
        self._images = ImageReader(executor.images)
        self._comparer = ImageComparer(executor.images)
        self._recorder = recorder
        self._usage = UsageSampler() if recorder is None else recorder.sampler
        self._handlers = query_handlers(QueryHandlers)

    async def answer(self, request: QueryRequest) -> QueryResponse:
        """Run the request's handler, and return its response with the request's ID."""
        return replace(await self._handlers[type(request)](self, request), request=request.request)

    @USAGE.handler
    async def usage(self, _request: UsageRequest) -> UsageReport:
        return await self._usage.report(self._tasks.statuses().values())

    @NODE_HISTORY.handler
    async def history(self, request: NodeHistoryRequest) -> NodeHistoryReport:
        if self._recorder is None:
            return NodeHistoryReport(error="it keeps no history")
        return await self._recorder.history.answer(request.query)

    @HOST_USAGE.handler
    async def host_usage(self, _request: HostUsageRequest) -> HostUsageReport:
        return await measure_host()

    @NETWORK_STATUS.handler
    async def network_status(self, _request: NetworkStatusRequest) -> NetworkReport:
        return NetworkReport(networks=await self._executor.networks.observe())

    @KEPT_REQUESTS.handler
    async def kept_requests(self, request: KeptRequestsRequest) -> KeptRequestsReport:
        return KeptRequestsReport() if self._ingress is None else await self._ingress.find_requests(request.wanted)

    @SEND_PROBES.handler
    async def send_probes(self, request: SendProbesRequest) -> ProbesSent:
        await asyncio.gather(*(send_probe(request.sender, request.host, port) for port in request.ports))
        return ProbesSent()

    @PREFETCH.handler
    async def prefetch(self, request: PrefetchRequest) -> PrefetchResponse:
        try:
            if request.pushed is not None:
                await self._executor.images.load_pushed(request.pushed)
            else:
                await self._executor.images.prefetch(ContainerSpec(image=request.image, platform=request.platform))
        except (StackdError, OSError) as error:
            return PrefetchResponse(error=str(error))
        return PrefetchResponse()

    @RELEASE_LAYERS.handler
    async def release_layers(self, request: ReleaseLayersRequest) -> LayersReleased:
        if self._tasks.layers is not None:
            await self._tasks.layers.keeper.release(request.names)
        return LayersReleased()

    @LOOK_AT_TASKS.handler
    async def look_at_tasks(self, request: LookRequest) -> LookReport:
        runners = list(filter(None, map(self._tasks.runner, request.tasks)))
        turns = asyncio.Semaphore(MAX_PARALLEL_LOOKS)

        async def look(runner: TaskRunner) -> None:
            if runner.written_files is not None:
                async with turns:
                    await runner.written_files.requested_looks.request()

        with suppress(TimeoutError):  # an unfinished look keeps the last finding
            async with asyncio.timeout(LOOK_SECONDS):
                await asyncio.gather(*map(look, runners))
        findings = (
            TaskFinding(
                task=status.id, data=status.data, outside_data=status.outside_data, has_other_files=status.has_other_files
            )
            for status in (runner.status for runner in runners)
        )
        return LookReport(findings=tuple(findings))

    @LOCAL_IMAGES.handler
    async def local_images(self, request: LocalImagesRequest) -> LocalImagesReport:
        try:
            return await self._executor.images.find_local(request)
        except (StackdError, OSError) as error:
            log.warning("failed to read the node's images: reason=%s", error)
            return LocalImagesReport()

    @IMAGE_SETTINGS.handler
    async def image_settings(self, request: ImageSettingsRequest) -> ImageSettingsReport:
        return await self._images.answer(request)

    @HAS_FILES.handler
    async def has_files(self, request: FilesRequest) -> FilesReport:
        return await find_files(self._tasks.volumes, request)

    @CHANGED_FILES.handler
    async def changed_files(self, request: ChangedFilesRequest) -> ChangedFilesReport:
        return await self._comparer.answer(request)

    @FILE_CONFLICTS.handler
    async def file_conflicts(self, request: FileConflictsRequest) -> FileConflictsReport:
        return await self._tasks.git_folders.find_conflicts(request)

    @BUILD_STEP.handler
    async def build_step(self, request: BuildRequest) -> BuildReport:
        return NO_DOCKER if self._builds is None else await self._builds.answer(request)

    @BUILD_ATTEMPTS.handler
    async def build_attempts(self, request: BuildAttemptsRequest) -> BuildAttempts:
        return BuildAttempts() if self._builds is None else await self._builds.logs.attempts(request.stack)

    @BUILD_LINES.handler
    async def build_lines(self, request: BuildLinesRequest) -> BuildLines:
        return BuildLines(error="the node runs no builds") if self._builds is None else await self._builds.logs.read(request)

    @SWARM_STEP.handler
    async def swarm_step(self, request: SwarmMigrationRequest) -> SwarmMigrationResponse:
        """Run one step of a migration from Docker Swarm (`api.control.swarm_migration`) on this node's Docker Engine."""
        if request.asked.step == "take":
            await self._mesh.prepare_for_traffic()
        try:
            if (migration := self._executor.migration) is None:
                raise StackdError(
                    "agent.executor.other", "cannot migrate from Swarm: this node does not use the docker executor"
                )
            return SwarmMigrationResponse(view=await migration.run_step(request.asked))
        except StackdError as error:
            return SwarmMigrationResponse(code=error.code, error=error.message)
