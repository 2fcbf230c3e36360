"""Passes the leader's build steps to the node's builder, which is loaded with the first one."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import TYPE_CHECKING

from stackd.agent.builds.logs import BuildLogs
from stackd.agent.executor.base import Executor
from stackd.api.agent.builds import BuildPhase, BuildReport, BuildRequest
from stackd.util.imports import import_in_thread

if TYPE_CHECKING:
    from stackd.agent.builds.builder import NodeBuilder

NO_DOCKER = BuildReport(
    phase=BuildPhase.FAILED, error="the node runs its tasks without Docker", hint="choose a node with Docker as the builder"
)


class BuildRequests:
    """Builds keep their files in `directory`, and run in `group`, which outlives a session."""

    def __init__(self, executor: Executor, directory: Path, group: asyncio.TaskGroup) -> None:
        self.logs = BuildLogs(directory / "logs")
        self._executor = executor
        self._directory = directory
        self._group = group
        self._builder: NodeBuilder | None = None

    async def answer(self, request: BuildRequest) -> BuildReport:
        if self._executor.name != "docker":
            return NO_DOCKER
        if self._builder is None:
            await import_in_thread("stackd.agent.builds.builder")
        self._builder = self._builder or self._create_builder()  # another request may have come meanwhile
        return await self._builder.answer(request)

    def _create_builder(self) -> NodeBuilder:
        from stackd.agent.builds.builder import NodeBuilder
        from stackd.agent.executor.docker.executor import DockerExecutor

        assert isinstance(self._executor, DockerExecutor)
        return NodeBuilder(self._executor.images, self._executor.engine_address, self._directory, self.logs, self._group)
