"""Frees what earlier builds have left on a builder's disks. All of it can be fetched or built again (design/builds)."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from functools import partial

from stackd.agent.builds.guard import HostGuard
from stackd.agent.builds.upkeep import prune_cache
from stackd.agent.executor.docker.images import DockerImages
from stackd.base.errors import StackdError
from stackd.util.threads import run_detached

log = logging.getLogger(__name__)

MIN_GAIN_BYTES = 16 << 20
"""Room that a stopped build must have gained to be worth another start."""


async def prepare_room(guard: HostGuard, images: DockerImages, engine_address: str) -> None:
    """Make room before a build. BuildKit's cache stays, unless the build couldn't even start."""
    if guard.is_filling():
        await _try(images.remove_old_builds)
    if guard.find_full_disk() is not None:
        await clear_room(images, engine_address)


async def clear_room(images: DockerImages, engine_address: str) -> None:
    """Remove all that can go. Ended tasks hold on to their images, and those to the layers of the cache."""
    if images.collector.remove_task_layers is not None:
        await _try(images.collector.remove_task_layers)
    await _try(images.remove_old_builds)
    await _try(lambda: asyncio.wrap_future(run_detached(partial(prune_cache, engine_address), "build")))


async def _try(step: Callable[[], Awaitable[object]]) -> None:
    try:
        await step()
    except (StackdError, OSError) as error:  # the guard reports a disk that stays full
        log.warning("failed to free disk space for a build: reason=%s", error)
