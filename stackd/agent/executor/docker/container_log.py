"""Reads the log of a task's container, from its files or through Docker's API."""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import AsyncIterator, Sequence
from pathlib import Path

from stackd.agent.executor.docker.container import TaskContainer
from stackd.agent.executor.docker.engine.errors import translate_errors
from stackd.agent.executor.docker.engine.log_frames import parse_frames, terminal_frames
from stackd.agent.executor.docker.engine.logs import read_blocks
from stackd.agent.executor.docker.engine.records import ContainerInfo
from stackd.agent.executor.docker.host import DockerHost
from stackd.agent.executor.docker.short_logs import read_short_log
from stackd.agent.executor.log_files import LogFiles, LogFormat
from stackd.api.agent.logs import LogLine
from stackd.base.time import Instant
from stackd.spec.stack import TaskSpec


class ContainerLog:
    """The log of one container. `started` is its inspect data if this daemon has started it, which saves a request."""

    def __init__(self, host: DockerHost, spec: TaskSpec, container: TaskContainer, started: ContainerInfo | None) -> None:
        self._host = host
        self._engine = host.engine
        self._spec = spec
        self._container = container
        self._started = started

    async def read(self, *, follow: bool, tail: int, since: Instant) -> AsyncIterator[Sequence[LogLine]]:
        spec = self._spec
        if spec.container.attached and spec.log is not None and spec.log.name == "none":
            return  # a command in a pipe has no log, which Docker would report as an error in its stack's logs
        since = max(since, self._earlier_lines_until())
        if tail > 0 and not since and (lines := await self._log_after_exit()) is not None:
            if lines:
                yield lines[-tail:]
            return
        container = await self._container.find()
        if container is None:
            return
        if follow and not container.started:
            await self._container.wait_started(self._host.watch.track(container.id))
        with translate_errors("agent.docker.logs"):
            stream = await asyncio.wrap_future(self._engine.open_logs(container.id, follow=follow, tail=tail, since=since))
        frames = terminal_frames if self._spec.container.tty else parse_frames
        async with contextlib.aclosing(read_blocks(self._engine, stream, frames, follow=follow)) as blocks:
            async for block in blocks:
                yield block

    def _earlier_lines_until(self) -> Instant:
        """Return the time up to which the container's log has the lines of earlier tasks, or 0."""
        handover = self._container.handover
        return Instant(0) if handover is None else handover.log_since

    async def _log_after_exit(self) -> list[LogLine] | None:
        """Read the log of a container that has just exited directly from its file.

        Return None if it must be requested through the Docker API instead.
        """
        if self._started is None or self._host.watch.track(self._started.id).exit_code is None:
            return None
        files = await self.files()
        return await asyncio.to_thread(read_short_log, files) if files is not None else None

    async def files(self) -> LogFiles | None:
        if self._earlier_lines_until():
            return None
        container = self._started or await self._container.find()
        if container is None or self._container.is_released or not os.access(container.json_log, os.R_OK):
            return None  # a released container goes on writing, and a remote engine's files are out of reach
        return LogFiles(Path(container.json_log), LogFormat.JSON_TERMINAL if self._spec.container.tty else LogFormat.JSON)
