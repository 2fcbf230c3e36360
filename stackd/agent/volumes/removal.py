"""Deletes this node's copies of named volumes at the manager's request, after the user has removed them."""

from __future__ import annotations

import logging
from typing import Protocol

from stackd.api.agent.messages import FromAgent, FromManager, RemoveVolumes, VolumesRemoved
from stackd.api.rpc.stream import Stream
from stackd.base.errors import StackdError

log = logging.getLogger(__name__)


class VolumeRemover(Protocol):
    async def remove_volume(self, name: str) -> None: ...


async def remove_volumes(volumes: VolumeRemover, request: RemoveVolumes, stream: Stream[FromManager, FromAgent]) -> None:
    """Delete the volumes, and report those that were deleted. The manager requests the others again in the next session."""
    removed: list[str] = []
    for name in request.names:
        try:
            await volumes.remove_volume(name)
            removed.append(name)
        except (StackdError, OSError) as error:
            log.warning("failed to remove a volume: volume=%s error=%s", name, error)
    if removed:
        log.info("volumes removed: volumes=%s", ",".join(removed))
        await stream.send(VolumesRemoved(names=tuple(removed)))
