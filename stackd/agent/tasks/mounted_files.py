"""Files that stacks from git bring along, as folders of this node: fetched before the first task that mounts them is prepared,
kept for as long as there is one.

    DIRECTORY/SHA256/root    the file or folder, as tasks mount it read-only
"""

from __future__ import annotations

import asyncio
import logging
import shutil
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Protocol

import msgspec

from stackd.base.errors import StackdError
from stackd.content.archive import ROOT, unpack
from stackd.content.carrier import Carrier
from stackd.spec.mounts import contents_of
from stackd.spec.stack import TaskSpec

log = logging.getLogger(__name__)

UNUSED_SECONDS = 3600.0
"""After this a node removes what came for a task that has gone meanwhile."""


class SideFiles(Protocol):
    """What an agent needs of them."""

    def placed(self, spec: TaskSpec) -> TaskSpec:
        """The spec with the places of this node in its mounts."""
        ...

    async def lay_out(self, spec: TaskSpec) -> None:
        """Return once everything is there that the spec mounts. Raises StackdError, mostly with Retry.LATER."""
        ...

    async def keep(self, needed: Callable[[], Iterable[TaskSpec]]) -> None:
        """Remove what none of these specs mounts."""
        ...


class FetchedFiles:
    """Those of a node. `is_manager`: its store is also where others fetch from, and sees to itself."""

    def __init__(self, directory: Path, carrier: Carrier, is_manager: Callable[[], bool]) -> None:
        self._directory = directory
        self._carrier = carrier
        self._is_manager = is_manager
        self._turn = asyncio.Lock()

    def placed(self, spec: TaskSpec) -> TaskSpec:
        if not any(contents_of(spec)):
            return spec
        mounts = tuple(
            msgspec.structs.replace(mount, source=str(self._directory / mount.content / ROOT), read_only=True)
            if mount.content
            else mount
            for mount in spec.container.mounts
        )
        return msgspec.structs.replace(spec, container=msgspec.structs.replace(spec.container, mounts=mounts))

    async def lay_out(self, spec: TaskSpec) -> None:
        for mount in spec.container.mounts:
            while mount.content and not (self._directory / mount.content).is_dir():
                try:
                    archive = await self._carrier.bring(mount.content)
                except StackdError as error:
                    message = f"{mount.source} can't be fetched: {error.message}"
                    raise StackdError(error.code, message, hint=error.hint, retry=error.retry) from error
                async with self._turn:
                    await asyncio.to_thread(self._unpack, mount.content, archive)

    async def keep(self, needed: Callable[[], Iterable[TaskSpec]]) -> None:
        if not self._directory.is_dir() and self._carrier.store.is_empty:
            return  # on most nodes
        async with self._turn:
            names = {digest for spec in needed() for digest in contents_of(spec)}
            with suppress(OSError, RuntimeError):  # a host without processes or a disk: the next task that ends comes here, too
                await asyncio.to_thread(self._remove_but, names)

    def _unpack(self, digest: str, archive: Path) -> None:
        """The archive isn't needed any more, unless others fetch it here."""
        place = self._directory / digest
        if not place.is_dir():
            unpack(archive, place)
            log.info("files laid out: content=%s", digest[:12])
        if not self._is_manager():
            self._carrier.store.remove(digest)

    def _remove_but(self, names: set[str]) -> None:
        for place in self._directory.iterdir() if self._directory.is_dir() else ():
            if place.name not in names:
                shutil.rmtree(place, ignore_errors=True)
        if not self._is_manager():
            self._carrier.store.sweep((), UNUSED_SECONDS)


class NoFiles:
    """Where nothing can be fetched. No manager places such a task there."""

    def placed(self, spec: TaskSpec) -> TaskSpec:
        return spec

    async def lay_out(self, spec: TaskSpec) -> None:
        if any(contents_of(spec)):
            raise StackdError("agent.files", "this node can't fetch the files that the service mounts")

    async def keep(self, needed: Callable[[], Iterable[TaskSpec]]) -> None:
        pass
