"""Finds, inspects and signals a task's container, with one change in flight at a time."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

from stackd.agent.executor.docker.engine.client import DockerApiError
from stackd.agent.executor.docker.engine.container_config import DATA_LABEL, TASK_LABEL
from stackd.agent.executor.docker.engine.errors import translate_errors
from stackd.agent.executor.docker.engine.events import WatchedContainer
from stackd.agent.executor.docker.engine.external_stop import was_stopped_unobserved
from stackd.agent.executor.docker.engine.records import ContainerInfo
from stackd.agent.executor.docker.handovers import Handover
from stackd.agent.executor.docker.host import DockerHost
from stackd.agent.executor.exit_status import stop_signal
from stackd.base.errors import Retry, TaskFault
from stackd.base.ids import TaskId
from stackd.base.time import Instant

KILL_SECONDS = 30.0
"""Timeout for a container to exit after SIGKILL (it may be stuck in the kernel), after which the stop is retried."""


class TaskContainer:
    """The container of one task. `id` is "" until the container has been created or found."""

    def __init__(self, host: DockerHost, task_id: TaskId) -> None:
        self.id = ""
        self.unconfirmed_start = ""
        """The container's ID while Docker may have started it without saying so (`lost_start`)."""
        self._host = host
        self._task_id = task_id
        self._pending: Future[Any] | None = None

    @property
    def is_released(self) -> bool:
        """Return True if the container was taken over from Compose or Swarm and is being handed back, so it must keep running
        after the task is removed.
        """
        adopted = self._host.adoption.store.adopted_by(self._task_id)
        return adopted is not None and adopted.released

    @property
    def handover(self) -> Handover | None:
        """Return the record of the container if the task has taken it over from an earlier one."""
        return self._host.handovers.owned_by(self._task_id)

    @property
    def is_changing(self) -> bool:
        """Return True while a Docker call that changes the container is in flight."""
        return self._pending is not None and not self._pending.done()

    async def refresh(self, watched: WatchedContainer) -> ContainerInfo | None:
        """Run `docker inspect` on a container and update the state cached in `watched`. Return None if the container no longer
        exists.
        """
        container = await self._inspect(watched.container_id)
        if container is None:
            watched.mark_missing()
        else:
            watched.update(container)
        return container

    async def find(self) -> ContainerInfo | None:
        """Return the task's container, whether stackd created it or took it over from Compose or Swarm, or None if there is
        none.
        """
        for container_id in await self.ids():
            if container := await self._inspect(container_id):
                self.id = container_id
                return container
        self.id = ""
        return None

    async def _inspect(self, container_id: str) -> ContainerInfo | None:
        try:
            container = await asyncio.wrap_future(self._host.engine.inspect(container_id))
        except DockerApiError as error:
            if error.status == 404:
                return None
            raise TaskFault("agent.docker.inspect", error.message) from error
        return self._host.handovers.as_seen_by(self._task_id, container)

    async def ids(self) -> tuple[str, ...]:
        """Return the IDs of the task's containers. There is more than one only if another container copied its labels."""
        if handover := self._host.handovers.owned_by(self._task_id):
            return (handover.container,)
        return tuple(found for found in await self._all_ids() if found not in self._host.kept)

    async def _all_ids(self) -> tuple[str, ...]:
        if self.id:
            return (self.id,)
        if adopted := self._host.adoption.store.adopted_by(self._task_id):
            return (adopted.container,)
        labels = {TASK_LABEL: self._task_id, DATA_LABEL: self._host.data_id}
        with translate_errors("agent.docker.list"):
            found = await asyncio.wrap_future(self._host.engine.find(labels))
        return tuple(found)

    async def kill(self, watched: WatchedContainer) -> None:
        """Send SIGKILL and wait until the container has exited. Raises TaskFault."""
        if not await self.has_ended(watched):
            await self.signal(watched, "SIGKILL", KILL_SECONDS)
        if not await self.has_ended(watched):
            raise TaskFault(
                "agent.docker.stop", f"the container is still running {KILL_SECONDS:.0f} s after SIGKILL", retry=Retry.LATER
            )

    async def signal(self, watched: WatchedContainer, signal: str, seconds: float) -> None:
        """Send a signal, and wait up to `seconds` for the container to exit."""
        try:
            await self.call(self._host.engine.kill, watched.container_id, signal)
        except DockerApiError as error:
            if error.status not in (404, 409):
                raise TaskFault("agent.docker.stop", error.message) from error
            watched.stale = True  # already removed or stopped: inspect it
        try:
            async with asyncio.timeout(seconds):
                while True:
                    change = watched.next_change()
                    if await self.has_ended(watched):
                        return
                    await change.wait()
        except TimeoutError:
            return

    async def wait_started(self, watched: WatchedContainer) -> None:
        """Wait until the container has started or ended."""
        while True:
            change = watched.next_change()
            if await self.has_ended(watched) or watched.started:
                return
            await change.wait()

    async def has_ended(self, watched: WatchedContainer) -> bool:
        """Return True if the container has exited. Inspect it first if events may have been missed."""
        if watched.stale and not watched.ended:
            await self.refresh(watched)
        return watched.ended

    async def was_told_to_stop(self, watched: WatchedContainer) -> bool:
        """Return True if the exited container was sent its stop signal through Docker, or ended with dockerd or the host."""
        if watched.exit_code is not None:
            return stop_signal(watched.stop_signal) in watched.signals
        container = await self.refresh(watched)
        with translate_errors("agent.docker.inspect"):
            history = await asyncio.wrap_future(self._host.engine.history())
        booted_at = Instant(time.time_ns() - time.clock_gettime_ns(time.CLOCK_BOOTTIME))
        return container is not None and was_stopped_unobserved(container, history, booted_at)

    async def call[T](self, operation: Callable[..., Future[T]], *arguments: Any) -> T:
        """Make a Docker API call that changes the task's container. The call is remembered, so that if the caller is cancelled,
        the next operation can wait for it to finish.
        """
        future = operation(*arguments)
        self._pending = future
        return await asyncio.wrap_future(future)

    async def wait_pending(self) -> None:
        """Wait for a Docker call that is still in flight from a cancelled operation."""
        if self._pending is not None and not self._pending.done():
            earlier = asyncio.wrap_future(self._pending)
            earlier.add_done_callback(_retrieve_exception)
            await asyncio.wait([earlier])


def _retrieve_exception(future: asyncio.Future[Any]) -> None:
    """Retrieve the exception of an abandoned future, so that asyncio doesn't log it."""
    if not future.cancelled():
        future.exception()
