"""Keeps a task STARTING until it listens on the ports that its assignment names (design/releases), and then for its request.

A release fails only at its deadline, because programs often set themselves up on 127.0.0.1 first.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from stackd.agent.executor.base import Controller, TaskHandle
from stackd.agent.executor.network.listeners import LISTEN_SECONDS
from stackd.agent.tasks.observer import TaskObserver
from stackd.agent.tasks.progress import TaskProgress
from stackd.agent.tasks.ready_probe import ReadyProbe
from stackd.base.time import SECOND
from stackd.engine.state.routes.listening import SECONDARY_WAIT, SILENCE_WAIT, AwaitedPorts, is_loopback, reachable_ports
from stackd.engine.state.status import ListeningSocket

RESTART_SECONDS = 60.0
"""Longest wait after a restart. A program's own settings may have closed a port, and no release is there to fail."""

PAUSE_MIN_SECONDS, PAUSE_SHARE, PAUSE_MAX_SECONDS = 0.02, 0.01, 5.0
"""The time between looks at the sockets is this share of the wait so far. The kernel has no event for a new listener."""


class ListenerWait:
    """The wait of one starting task. It follows the assignment, so a corrected route ends it."""

    def __init__(self, task: TaskProgress, controller: Controller, observer: TaskObserver, probe: ReadyProbe) -> None:
        self.is_partial = False
        """True once the wait has ended early, so that the task gets traffic while it is still STARTING."""
        self._task = task
        self._controller = controller
        self._observer = observer
        self._probe = probe
        self._now = asyncio.get_running_loop().time
        self._started_at = self._now()
        self._opened: set[ListeningSocket] = set()
        """The awaited sockets that it has had at any time. A server may close its socket between two clients."""
        self._unreachable_at: float | None = None
        self._has_listened = False
        self._loaded_at: float | None = None
        """The end of the time for which the task must stay up after it has listened, while that wait is due."""

    async def until_ready(self, handle: TaskHandle, *, is_healthy: bool) -> bool:
        """Wait until the task may get traffic, and return True. If that sets `is_partial`, another call waits for the rest."""
        was_partial = self.is_partial
        if not self._has_listened:
            await self._until_listening(handle, is_healthy=is_healthy)
        if self.is_partial and not was_partial:
            return True
        self._has_listened = True
        if self._loaded_at is not None:
            if not was_partial and await self._probe.passes_early(handle, self._loaded_at):
                self.is_partial = True
                return True
            await asyncio.sleep(self._loaded_at - self._now())
            self._loaded_at = None
            await self._probe.confirm_early_answer(handle)
            await self._wait_while_closed(handle)
        if not await self._probe.until_passing(handle):
            self.is_partial = True
        return True

    async def _until_listening(self, handle: TaskHandle, *, is_healthy: bool) -> None:
        readable_at = self._now()
        while (assigned := self._task.assignment.awaited) is not None:
            awaited = assigned.for_image(handle.image_port)
            waited = self._now() - self._started_at
            sockets = self._controller.listeners(handle.pid)
            missing = self._still_awaited(awaited, sockets or (), is_healthy=is_healthy)
            if not missing or (awaited.is_restart and waited >= RESTART_SECONDS):
                if awaited.loading_ns and not is_healthy:
                    self._loaded_at = self._now() + awaited.loading_ns / SECOND
                await asyncio.sleep(0)
                break
            if sockets is not None:
                readable_at = self._now()
            elif self._now() - readable_at >= LISTEN_SECONDS:
                break  # they are unknown, and not merely gone with a program whose exit is about to be noticed
            if awaited.is_inner and awaited.is_alone and not is_healthy and not self.is_partial:
                self.is_partial = True  # it may look for itself and its peers first, and managers decide whether clients wait
                break
            if sockets is not None and waited >= LISTEN_SECONDS:
                self._observer.report_missing_ports(handle.pid, sockets, tuple(sorted(missing)))
                is_useful = reachable_ports(sockets) or any(port.protocol != "tcp" for port in self._task.spec.ports)
                if awaited.is_alone and is_useful and not self.is_partial:
                    self.is_partial = True
                    break
            await asyncio.sleep(min(max(waited * PAUSE_SHARE, PAUSE_MIN_SECONDS), PAUSE_MAX_SECONDS))

    async def _wait_while_closed(self, handle: TaskHandle) -> None:
        """Wait for up to LISTEN_SECONDS while the task has none of the awaited sockets that it had opened.

        A server that fails to load closes them before it exits, and Docker reports the exit later still.
        """
        deadline = self._now() + LISTEN_SECONDS
        while self._opened and self._now() < deadline:
            if self._opened.intersection(self._controller.listeners(handle.pid) or ()):
                return
            await asyncio.sleep(PAUSE_MIN_SECONDS)

    def _still_awaited(self, awaited: AwaitedPorts, sockets: Sequence[ListeningSocket], *, is_healthy: bool) -> set[int]:
        """Return the missing ports, or none once the task has been reachable without them for SECONDARY_WAIT. An inner tier
        that owes no port may also stay silent for SILENCE_WAIT.
        """
        wanted = {*awaited.ports, *awaited.guessed}
        self._opened.update(socket for socket in sockets if socket.port in wanted and not is_loopback(socket))
        seen = (*sockets, *self._opened)
        missing = awaited.find_missing(seen, is_healthy=is_healthy)
        if self._unreachable_at is None or awaited.is_unreachable(seen, missing):
            self._unreachable_at = self._now()
        elif awaited.is_silent(seen):
            self._unreachable_at = self._now()
            if self._now() - self._started_at >= SILENCE_WAIT / SECOND:
                return set()
        elif self._now() - self._unreachable_at >= SECONDARY_WAIT / SECOND:
            return set()
        return missing
