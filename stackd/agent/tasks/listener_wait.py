"""Keeps a task STARTING until it listens on the ports that its assignment names (design/065)."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable

from stackd.agent.executor.base import Controller, TaskHandle
from stackd.agent.executor.network.listeners import LISTEN_SECONDS
from stackd.agent.tasks.observer import TaskObserver
from stackd.agent.tasks.progress import TaskProgress
from stackd.base.time import SECOND
from stackd.engine.state.listening import IMAGE_PORT, misplaced_sockets, reachable_ports

RESTART_SECONDS = 60.0
"""Longest wait after a restart. A program's own settings may have closed a port, and no release is there to fail."""

PAUSE_MIN_SECONDS, PAUSE_SHARE, PAUSE_MAX_SECONDS = 0.02, 0.01, 5.0
"""The time between looks at the sockets is this share of the wait so far. The kernel has no event for a new listener."""


class ListenerWait:
    """The wait of one starting task. It follows the assignment, so a corrected route ends it."""

    def __init__(self, task: TaskProgress, controller: Controller, observer: TaskObserver) -> None:
        self.is_partial = False
        """True once the wait has ended early, so that a service's only task serves the ports that it can."""
        self._task = task
        self._controller = controller
        self._observer = observer
        self._now = asyncio.get_running_loop().time
        self._started_at = self._now()
        self._opened: set[int] = set()

    async def until_listening(self, handle: TaskHandle, *, is_healthy: bool) -> bool:
        """Wait until the task may get traffic, and return True. If that sets `is_partial`, another call waits for the rest.

        A task that has passed a health check may be a standby that keeps its ports closed. So it waits only for a port that has
        moved, or that it has opened on a loopback address.
        """
        readable_at = self._now()
        while (awaited := self._task.assignment.awaited) is not None:
            waited, sockets = self._now() - self._started_at, self._controller.listeners(handle.pid)
            ports = _resolve(awaited.ports, handle)
            if is_healthy:
                ports = _resolve(awaited.moved, handle) | {one.port for one in misplaced_sockets(sockets or (), sorted(ports))}
            self._opened |= ports & reachable_ports(sockets)
            if ports <= self._opened or (awaited.is_restart and waited >= RESTART_SECONDS):
                await asyncio.sleep(0 if is_healthy else awaited.loading_ns / SECOND)
                break
            if sockets is not None:
                readable_at = self._now()
            elif self._now() - readable_at >= LISTEN_SECONDS:
                break  # they are unknown, and not merely gone with a program whose exit is about to be noticed
            if sockets is not None and waited >= LISTEN_SECONDS:
                self._observer.report_missing_ports(handle.pid, sockets, tuple(sorted(ports - self._opened)))
                is_useful = reachable_ports(sockets) or any(port.protocol != "tcp" for port in self._task.spec.ports)
                if awaited.is_alone and is_useful and not self.is_partial:
                    self.is_partial = True
                    break
            await asyncio.sleep(min(max(waited * PAUSE_SHARE, PAUSE_MIN_SECONDS), PAUSE_MAX_SECONDS))
        return True


def _resolve(ports: Iterable[int], handle: TaskHandle) -> set[int]:
    return {handle.image_port if port == IMAGE_PORT else port for port in ports} - {IMAGE_PORT}
