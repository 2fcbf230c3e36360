"""Named volumes of the Docker executor."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Collection
from concurrent.futures import Future
from pathlib import Path
from typing import Any

from stackd.agent.executor.docker.engine.client import DockerApiError
from stackd.agent.executor.docker.engine.engine import DockerEngine
from stackd.agent.executor.docker.engine.errors import translate_errors
from stackd.agent.executor.file_changes import find_writes, take_baseline
from stackd.agent.executor.host_folders import FoundFolder, filesystem_types, find_folder, has_files_at
from stackd.agent.executor.volume_marks import has_mark, inspect_folder, write_mark
from stackd.base.errors import TaskFault
from stackd.engine.state.values.data_identity import (
    DataIdentity,
    DiskState,
    FoundCopy,
)
from stackd.engine.state.values.write_checks import DataBaseline, WatchedData, WriteVerdict


class DockerVolumes:
    """The named volumes of one Docker Engine. Implements `VolumeBackend`."""

    def __init__(self, engine: DockerEngine) -> None:
        self._engine = engine
        self._listing: Future[dict[str, Any]] | None = None

    @property
    def directory(self) -> str:
        return self._engine.data_root and f"{self._engine.data_root}/volumes"

    async def has_files(self, name: str, path: str) -> bool:
        return await has_files_at(await self.volume_folder(name), path)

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

    async def mounted_folder(self, name: str) -> Path | None:
        with translate_errors("agent.docker.volume"):
            volume = await asyncio.wrap_future(self._engine.volume(name, make=False))
        if volume is None or not volume.get("Mountpoint"):
            return None
        folder = os.path.realpath(volume["Mountpoint"])
        is_mounted = folder in filesystem_types() if volume["Driver"] == "local" else os.path.isdir(folder)
        return Path(folder) if is_mounted else None

    async def find_volumes(
        self, names: Collection[str], *, with_marked: bool = False, without: Collection[str] = ()
    ) -> list[FoundCopy]:
        with translate_errors("agent.docker.volume"):
            volumes = await asyncio.wrap_future(self._engine.local_volumes()) if with_marked else []
            listed = {one["Name"] for one in volumes}
            for name in [name for name in names if name not in listed]:
                volumes += filter(None, [await asyncio.wrap_future(self._engine.volume(name, make=False))])
        return await asyncio.to_thread(_inspect_all, names, {one["Name"]: one for one in volumes if one["Name"] not in without})

    async def list_volumes(self) -> list[str] | None:
        with translate_errors("agent.docker.volume"):
            if self._listing is None or self._listing.done():  # a plugin that hangs must occupy only one thread
                self._listing = self._engine.all_volumes()
            listing = await asyncio.wrap_future(self._listing)
        if listing.get("Warnings"):
            return None
        return [volume["Name"] for volume in listing["Volumes"] or ()]

    async def find_folder(self, path: str) -> FoundFolder:
        return await find_folder(path)

    async def take_baseline(self, watched: WatchedData) -> DataBaseline | None:
        return await take_baseline(self, watched)

    async def find_writes(self, baseline: DataBaseline) -> WriteVerdict:
        return await find_writes(self, baseline)

    async def mark_volume(self, name: str, mark: DataIdentity) -> None:
        if (folder := await self.volume_folder(name)) is None:
            raise TaskFault("agent.docker.volume", f"volume {name} no longer exists")
        await asyncio.to_thread(write_mark, folder, mark)


def _inspect_all(names: Collection[str], volumes: dict[str, dict[str, Any]]) -> list[FoundCopy]:
    marked = (name for name, one in volumes.items() if one["Driver"] == "local" and has_mark(Path(one["Mountpoint"])))
    return [_inspect(name, volumes.get(name)) for name in sorted({*names, *marked})]


def _inspect(name: str, volume: dict[str, Any] | None) -> FoundCopy:
    if volume is None:
        return FoundCopy(name=name, state=DiskState.ABSENT)
    if volume["Driver"] != "local" or volume.get("Options"):
        return FoundCopy(name=name, state=DiskState.EXTERNAL)
    folder = Path(volume["Mountpoint"])
    if not os.access(folder.parent.parent, os.R_OK | os.X_OK):  # the engine is remote, or the daemon isn't root
        return FoundCopy(name=name, state=DiskState.OPAQUE)
    return inspect_folder(name, folder)
