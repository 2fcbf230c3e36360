"""Finds the moment at which a task without any check has finished its start. Until then, it may build a scratch database."""

from __future__ import annotations

import asyncio
import time

from stackd.agent.executor.base import Controller
from stackd.agent.executor.proc_stats import is_idle
from stackd.base.time import SECOND, Instant
from stackd.engine.state.routes.listening import reachable_ports

POLL_SECONDS = 0.1
POLL_GROWTH = 1.15
IDLE_POLLS = 6
"""Number of polls in a row, about a second's worth, that must find a task asleep. A start has short waits too."""


async def until_started(controller: Controller, pid: int, latest: Instant) -> Instant:
    """Wait until a running task listens or has come to rest, and return since when. That is `latest` at most."""
    idle: list[Instant] = []
    pause = POLL_SECONDS
    left = (latest - time.time_ns()) / SECOND
    while left > 0:
        sockets = controller.listeners(pid)
        now = Instant(time.time_ns())
        if reachable_ports(sockets):
            return min(now, latest)
        if sockets is not None and is_idle(pid):  # without its sockets, the PID may be that of another host
            idle.append(now)
        else:
            idle.clear()
        if len(idle) == IDLE_POLLS:
            break
        await asyncio.sleep(pause)
        left -= pause
        pause *= POLL_GROWTH
    return min([*idle, latest])
