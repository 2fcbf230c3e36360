"""The one container of a task: finding it, looking at it, one change at a time."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any, TypeVar

from stackd.agent.executor.docker.engine.client import EngineRefused
from stackd.agent.executor.docker.engine.container_config import DATA_LABEL, TASK_LABEL
from stackd.agent.executor.docker.engine.errors import faults
from stackd.agent.executor.docker.engine.events import Watched
from stackd.agent.executor.docker.engine.records import Container
from stackd.agent.executor.docker.host import DockerHost
from stackd.base.errors import Retry, TaskFault
from stackd.base.ids import TaskId

T = TypeVar("T")

KILL_SECONDS = 30.0
"""How long a killed container may take to end (a process stuck in the kernel) before the stop is tried again."""


class OwnContainer:
    """`id` is "" until it was made or found."""

    def __init__(self, host: DockerHost, task_id: TaskId) -> None:
        self.id = ""
        self._host = host
        self._task_id = task_id
        self._pending: Future[Any] | None = None

    async def look(self, watched: Watched) -> Container | None:
        """Inspect a watched container; None if it is gone."""
        container = await self._inspect(watched.container_id)
        if container is None:
            watched.missing()
        else:
            watched.seen(container)
        return container

    async def find(self) -> Container | None:
        """The task's container, wherever it comes from."""
        for container_id in await self.ids():
            if container := await self._inspect(container_id):
                self.id = container_id
                return container
        self.id = ""
        return None

    async def _inspect(self, container_id: str) -> Container | None:
        try:
            return await asyncio.wrap_future(self._host.engine.inspect(container_id))
        except EngineRefused as refused:
            if refused.status == 404:
                return None
            raise TaskFault("agent.docker.inspect", refused.words) from refused

    async def ids(self) -> tuple[str, ...]:
        """Its id; several only where somebody has copied labels."""
        if self.id:
            return (self.id,)
        if taken := self._host.adoption.ledger.of_task(self._task_id):
            return (taken.container,)
        labels = {TASK_LABEL: self._task_id, DATA_LABEL: self._host.data_id}
        with faults("agent.docker.list"):
            found = await asyncio.wrap_future(self._host.engine.find(labels))
        return tuple(found)

    async def kill(self, watched: Watched) -> None:
        """Return once it has ended, whatever it thinks of that. Raises TaskFault."""
        if not await self.has_ended(watched):
            await self.signal(watched, "SIGKILL", KILL_SECONDS)
        if not await self.has_ended(watched):
            raise TaskFault("agent.docker.stop", f"the container survives SIGKILL for {KILL_SECONDS:.0f} s", retry=Retry.LATER)

    async def signal(self, watched: Watched, signal: str, seconds: float) -> None:
        """Send a signal and return when the container has ended, or after `seconds`."""
        try:
            await self.call(self._host.engine.kill, watched.container_id, signal)
        except EngineRefused as refused:
            if refused.status not in (404, 409):
                raise TaskFault("agent.docker.stop", refused.words) from refused
            watched.stale = True  # gone, or not running any more: see for yourself
        try:
            async with asyncio.timeout(seconds):
                while True:
                    change = watched.next_change()
                    if await self.has_ended(watched):
                        return
                    await change.wait()
        except TimeoutError:
            return

    async def has_ended(self, watched: Watched) -> bool:
        """Whether it has ended, as far as the events say; looked up after a gap in them."""
        if watched.stale and not watched.ended:
            await self.look(watched)
        return watched.ended

    async def call(self, operation: Callable[..., Future[T]], *arguments: Any) -> T:
        """Do something to the container; if this is cancelled, `settled` knows what is still being done."""
        future = operation(*arguments)
        self._pending = future
        return await asyncio.wrap_future(future)

    async def settled(self) -> None:
        """Wait for a call that a cancelled operation has left behind."""
        if self._pending is not None and not self._pending.done():
            earlier = asyncio.wrap_future(self._pending)
            earlier.add_done_callback(_noted)
            await asyncio.wait([earlier])


def _noted(future: asyncio.Future[Any]) -> None:
    """Take note of an outcome that nobody waits for any more."""
    if not future.cancelled():
        future.exception()
