"""Tells the leader what an image declares, and where this node has files (`api.agent.data_paths`). No task is touched."""

from __future__ import annotations

import asyncio
import logging
import os
from contextlib import suppress
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from stackd.agent.executor.base import ImageBackend, VolumeBackend
from stackd.agent.executor.host_folders import FolderKind, has_files_at
from stackd.api.agent.data_paths import (
    IMAGE_SECONDS,
    FilesReport,
    FilesRequest,
    ImageSettingsReport,
    ImageSettingsRequest,
    Location,
)
from stackd.base.errors import StackdError
from stackd.engine.state.volumes.persistent_volumes import is_folder
from stackd.images.logins import RegistryLogin
from stackd.images.model import ImageSettings, parse_platform
from stackd.spec.builds.recipe import is_built_name
from stackd.spec.stack import ContainerSpec
from stackd.util.threads import run_detached

log = logging.getLogger(__name__)


class ImageReader:
    """Reads the settings of images. A download outlasts its request, so that the task which needs it doesn't begin again."""

    def __init__(self, images: ImageBackend) -> None:
        self._images = images
        self._reads: dict[ImageSettingsRequest, asyncio.Task[ImageSettings | None]] = {}

    async def answer(self, request: ImageSettingsRequest) -> ImageSettingsReport:
        key = replace(request, request=0)
        if key not in self._reads:
            self._reads[key] = asyncio.create_task(self._try_read(request))
            self._reads[key].add_done_callback(lambda _: self._reads.pop(key))
        read = self._reads[key]
        await asyncio.wait((read,), timeout=IMAGE_SECONDS)
        if not read.done():
            return ImageSettingsReport()
        return ImageSettingsReport(settings=read.result())

    async def _try_read(self, request: ImageSettingsRequest) -> ImageSettings | None:
        try:
            return await self._read(request)
        except (StackdError, OSError, ValueError) as error:  # admission has yet to check the names
            log.info("failed to read the settings of an image: image=%s reason=%s", request.container.image, error)
            return None

    async def _read(self, request: ImageSettingsRequest) -> ImageSettings | None:
        """Try the node's own copy, then the registry's description, and only then a pull."""
        images = self._images
        container = request.container
        if request.pushed is not None and request.may_fetch:
            await images.load_pushed(request.pushed)
        settings = await images.find_settings(container, request.node_id)
        if settings is not None or is_built_name(container.image) or container.pull_policy == "never":
            return settings
        if container.digest:
            with suppress(StackdError):  # Docker may have a proxy or a certificate that the daemon lacks
                ask = partial(_ask_registry, container, images.logins.find(container.image))
                return await asyncio.wrap_future(run_detached(ask, "image settings"))
        if not request.may_fetch:
            return None
        await images.prefetch(container)
        return await images.find_settings(container, request.node_id)


def _ask_registry(container: ContainerSpec, login: RegistryLogin | None) -> ImageSettings:
    from stackd.images.registry import describe_image  # lazy: most daemons never need it

    return describe_image(container.image, parse_platform(container.platform, os.uname().machine), login).settings


async def find_files(volumes: VolumeBackend, request: FilesRequest) -> FilesReport:
    """Report which of the requested locations have files."""
    filled = []
    empty = []
    for location in request.locations:
        try:
            has_files = await _has_files(volumes, location)
        except (StackdError, OSError, ValueError) as error:  # admission has yet to check the names
            log.info("failed to look for files: storage=%s reason=%s", location.name, error)
            continue
        if has_files:
            filled.append(location)
        elif has_files is not None:
            empty.append(location)
    folders = dict.fromkeys(location.name for location in empty if is_folder(location.name))
    absent = [path for path in folders if (await volumes.find_folder(path)).kind is FolderKind.ABSENT]
    return FilesReport(filled=tuple(filled), empty=tuple(empty), volumes_directory=volumes.directory, absent=tuple(absent))


async def _has_files(volumes: VolumeBackend, location: Location) -> bool | None:
    """Return None for what isn't a directory on this node's own disk."""
    if not is_folder(location.name):
        return await volumes.has_files(location.name, location.path)
    folder = await volumes.find_folder(location.name)
    if folder.kind is FolderKind.ABSENT:
        return False
    if folder.filesystem is None:
        return None
    if not location.path:
        return folder.filesystem.has_files
    return await has_files_at(Path(location.name), location.path)
