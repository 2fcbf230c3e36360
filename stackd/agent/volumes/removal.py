"""Deletes the volumes that a manager names: copies that no service needs, as people have said."""

from __future__ import annotations

import logging

from stackd.agent.executor.base import VolumeBackend
from stackd.api.agent.messages import FromAgent, FromManager, RemoveVolumes, VolumesRemoved
from stackd.api.rpc.stream import Stream
from stackd.base.errors import StackdError

log = logging.getLogger(__name__)


async def remove_volumes(volumes: VolumeBackend, request: RemoveVolumes, stream: Stream[FromManager, FromAgent]) -> None:
    """Delete them and say so. What can't be deleted now is asked for again in the next session."""
    removed: list[str] = []
    for name in request.names:
        try:
            await volumes.remove_volume(name)
            removed.append(name)
        except (StackdError, OSError) as error:
            log.warning("volume not removed: volume=%s error=%s", name, error)
    if removed:
        log.info("volumes removed: volumes=%s", ",".join(removed))
        await stream.send(VolumesRemoved(names=tuple(removed)))
