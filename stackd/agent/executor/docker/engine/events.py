"""Tracks container state from Docker's event stream, so that tasks can wait for changes without a thread each.

Everything here runs in the event loop. State only moves forward: started, healthy, exited, removed. After each (re)connection
all state is marked `stale`, and waiters inspect their container. An exit is therefore noticed even if stackd or dockerd was
down when it happened.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from dataclasses import dataclass, field

from stackd.agent.executor.docker.engine.records import ContainerEvent, ContainerInfo
from stackd.base.time import Instant


@dataclass(slots=True)
class WatchedContainer:
    """A container's state, as known from Docker's events. If `ended` is set without `exit_code`, only `docker inspect` can tell
    the exit code.
    """

    container_id: str
    stale: bool = True
    started: bool = False
    ended: bool = False
    gone: bool = False
    exit_code: int | None = None
    pid: int = 0
    oom_events: int = 0
    host_oom_kills: int = 0
    """The kills that the kernel's counters show, whether or not Docker has reported them."""
    signals: set[int] = field(default_factory=set)
    stop_signal: str = ""
    ended_at: Instant = Instant(0)
    health: str = ""
    _next: asyncio.Event = field(default_factory=asyncio.Event)

    @property
    def oom_kills(self) -> int:
        return max(self.oom_events, self.host_oom_kills)

    @property
    def oom(self) -> bool:
        return self.oom_kills > 0

    @property
    def has_no_failing_check(self) -> bool:
        """Return True if the container is healthy, or was seen running without a health check."""
        return self.health == "healthy" or (bool(self.pid) and not self.health)

    def next_change(self) -> asyncio.Event:
        """Return an event that is set when the container's state next changes. Call it before reading the state, to miss
        nothing.
        """
        return self._next

    def notify(self) -> None:
        self._next.set()
        self._next = asyncio.Event()

    def update(self, container: ContainerInfo) -> None:
        """Update the container's cached state from a `docker inspect` result."""
        self.stale = False
        self.started = self.started or container.started
        self.ended = self.ended or container.ended
        if not self.health or container.health in ("healthy", "unhealthy"):  # an event may have overtaken this result
            self.health = container.health
        self.pid = container.pid
        self.stop_signal = container.stop_signal

    def mark_missing(self) -> None:
        """Record that the container no longer exists."""
        self.stale = False
        self.ended = self.gone = True


class ContainerWatch:
    """Tracks the state of selected containers from Docker's event stream. Events for other containers are ignored."""

    def __init__(self) -> None:
        self._watched: dict[str, WatchedContainer] = {}

    def track(self, container_id: str) -> WatchedContainer:
        """Start following a container's Docker events, and return its cached state. That state is marked stale until the
        container has been inspected.
        """
        return self._watched.setdefault(container_id, WatchedContainer(container_id))

    @property
    def containers(self) -> Mapping[str, WatchedContainer]:
        return self._watched

    def forget(self, container_id: str) -> None:
        self._watched.pop(container_id, None)

    def reconnected(self) -> None:
        """Mark all containers as stale and wake their waiters, because events may have been missed."""
        for watched in self._watched.values():
            watched.stale = True
            watched.notify()

    def event(self, event: ContainerEvent) -> None:
        watched = self._watched.get(event.container_id)
        if watched is None:
            return
        match event.action:
            case "start":
                watched.started = True
            case "die":
                watched.ended, watched.exit_code, watched.ended_at = True, event.exit_code, event.at
            case "oom":
                watched.oom_events += 1
            case "kill":
                watched.signals.add(event.signal)
            case "destroy":
                watched.ended = watched.gone = True
                watched.ended_at = watched.ended_at or event.at
            case "health":
                watched.health = event.health
        watched.notify()
