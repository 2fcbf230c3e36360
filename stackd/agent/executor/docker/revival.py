"""Stops the container of a replaced task if something else starts it again, as `docker restart` does."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable

from stackd.agent.executor.base import TaskContext
from stackd.agent.executor.docker.container import TaskContainer
from stackd.agent.executor.docker.engine.events import ContainerWatch
from stackd.base.time import SECOND
from stackd.util.retry import wait_event

log = logging.getLogger(__name__)

RECHECK_SECONDS = 0.5
"""Interval at which an ended task whose container runs is checked for a replacement."""


async def keep_stopped(
    task: TaskContext, container: TaskContainer, watch: ContainerWatch, is_replaced: Callable[[], bool]
) -> None:
    """Watch an ended task's container until it is removed or handed back to Docker. Raises TaskFault."""
    if not container.id:
        await container.find()
    while container.id:
        change = watch.track(container.id).next_change()
        found = await container.refresh(watch.track(container.id))
        if found is None or container.is_released:
            return
        if not found.running:
            await change.wait()
        elif not is_replaced():
            while not change.is_set() and not is_replaced():
                await wait_event(change, RECHECK_SECONDS)
        else:
            log.warning("stopping a replaced task's container, which was started again: task=%s", task.assignment.name)
            watch.forget(found.id)  # the watched state is that of its first run
            watched = watch.track(found.id)
            # A program that has only just started may ignore the signal, and would then run beside its replacement.
            grace_ns = min(task.spec.container.stop_grace_ns, time.time_ns() - found.started_at)
            await container.signal(watched, found.stop_signal, grace_ns / SECOND)
            await container.kill(watched)
