"""Detection of containers that Docker Engine stopped without stackd asking for it, such as at a shutdown of dockerd.

Many programs exit with 0 when they are told to stop, so the exit code doesn't tell this from having finished their work.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from stackd.agent.executor.docker.engine.records import ContainerEvent, ContainerInfo
from stackd.agent.executor.exit_status import stop_signal
from stackd.base.time import Instant

HISTORY_EVENTS = 256
"""Number of past events that Docker keeps. They are in memory, so a restart of dockerd loses them."""


class EngineHistory(NamedTuple):
    """The past events that Docker remembers, and whether containers keep running while dockerd restarts."""

    events: Sequence[ContainerEvent]
    has_live_restore: bool = False


def was_stopped_unobserved(container: ContainerInfo, history: EngineHistory, booted_at: Instant) -> bool:
    """Return True if a container that exited while stackd wasn't watching was stopped externally, rather than finishing by
    itself.

    If the host or dockerd has restarted since the exit, that is taken to be the cause: repeating a job that had finished does
    less harm than calling an interrupted one complete.
    """
    own = [event for event in history.events if event.container_id == container.id]
    if any(event.action == "die" for event in own):
        return any(event.signal == stop_signal(container.stop_signal) for event in own)
    if any(event.action == "start" for event in own):
        return False  # the same dockerd has started it, and has yet to report its exit
    has_restarted = len(history.events) < HISTORY_EVENTS and not history.has_live_restore
    return has_restarted or container.finished_at < booted_at
