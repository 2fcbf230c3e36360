"""Named volumes of the Docker executor."""

from __future__ import annotations

import asyncio
from pathlib import Path

from stackd.agent.executor.docker.engine.client import DockerApiError
from stackd.agent.executor.docker.engine.engine import DockerEngine
from stackd.agent.executor.docker.engine.errors import translate_errors
from stackd.base.errors import TaskFault


class DockerVolumes:
    """The named volumes of one Docker Engine. Implements `VolumeBackend`."""

    def __init__(self, engine: DockerEngine) -> None:
        self._engine = engine

    async def remove_volume(self, name: str) -> None:
        try:
            await asyncio.wrap_future(self._engine.remove_volume(name))
        except DockerApiError as error:
            raise TaskFault("agent.docker.volume", error.message) from error

    async def volume_folder(self, name: str, *, make: bool = False) -> Path | None:
        with translate_errors("agent.docker.volume"):
            volume = await asyncio.wrap_future(self._engine.volume(name, make=make))
        if volume is None:
            return None
        folder = Path(volume["Mountpoint"])
        if volume["Driver"] != "local" or volume.get("Options") or not folder.is_dir():
            raise TaskFault("agent.docker.volume_elsewhere", f"cannot access the files of volume {name} on this host")
        return folder
