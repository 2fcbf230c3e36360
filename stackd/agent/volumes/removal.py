"""Deletes this node's copies of named volumes at the manager's request, after a user has removed them or their temporary
preview stack has expired.
"""

from __future__ import annotations

import asyncio
import logging
from typing import Protocol

from stackd.api.agent.messages import FromAgent, FromManager
from stackd.api.agent.volumes import RemoveVolumes, VolumesRemoved
from stackd.api.rpc.stream import Stream
from stackd.base.errors import StackdError
from stackd.engine.state.volumes.persistent_volumes import is_folder

log = logging.getLogger(__name__)

RETRY_DELAYS_SECONDS = (0.5, 1.0, 2.0, 5.0, 15.0, 60.0)
"""Delays between attempts. Docker refuses to delete a volume until the containers of its stopped tasks have been removed."""


class VolumeRemover(Protocol):
    async def remove_volume(self, name: str) -> None: ...


async def remove_volumes(volumes: VolumeRemover, request: RemoveVolumes, stream: Stream[FromManager, FromAgent]) -> None:
    """Delete the volumes, and report those that were deleted. The manager requests the others again in the next session."""
    left = request.names
    for delay in (0.0, *RETRY_DELAYS_SECONDS):
        await asyncio.sleep(delay)
        removed = await _remove(volumes, left, stream)
        if not (left := tuple(name for name in left if name not in removed)):
            return


async def _remove(volumes: VolumeRemover, names: tuple[str, ...], stream: Stream[FromManager, FromAgent]) -> list[str]:
    removed: list[str] = []
    for name in names:
        try:
            if not is_folder(name):  # a host folder is only forgotten
                await volumes.remove_volume(name)
            removed.append(name)
        except (StackdError, OSError) as error:
            log.warning("failed to remove a volume: volume=%s error=%s", name, error)
    if removed:
        log.info("volumes removed: volumes=%s", ",".join(removed))
        await stream.send(VolumesRemoved(names=tuple(removed)))
    return removed
