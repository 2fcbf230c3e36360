"""Fetches the files that stacks from git bind-mount, and keeps them on this node as long as a task uses them.

DIRECTORY/SHA256/root         the file or directory, which tasks mount read-only
DIRECTORY/SHA256/root-HASH    the same files as hard links, for the tasks that need certain mount points among them
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
import os
import shutil
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Protocol

import msgspec

from stackd.agent.git_folders.mount_points import inner_mounts
from stackd.base.errors import StackdError
from stackd.content.archive import ROOT, unpack
from stackd.content.fetcher import ContentFetcher
from stackd.spec.stack import Mount, TaskSpec
from stackd.spec.syntax.mounts import contents_of

log = logging.getLogger(__name__)

UNUSED_SECONDS = 3600.0
"""Age after which a node deletes downloaded bind-mount files that no task needs any more."""


class MountedFiles(Protocol):
    """The interface through which the agent downloads the files from a stack's git repository that its tasks bind-mount."""

    def with_local_paths(self, spec: TaskSpec) -> TaskSpec:
        """Return the spec with its bind mounts of files from the stack's git repository pointing to the copies on this node."""
        ...

    async def fetch(self, spec: TaskSpec) -> None:
        """Download the files from the stack's git repository that the spec mounts. Raises StackdError, usually with
        Retry.LATER.
        """
        ...

    async def unpacked(self, mount: Mount) -> Path:
        """Download the files of one mount, and return their path. Raises StackdError."""
        ...

    async def prune(self, needed: Callable[[], Iterable[TaskSpec]]) -> None:
        """Delete the downloaded bind-mount files that none of the `needed` task specs uses."""
        ...


class FetchedFiles:
    """Downloads the git repository files that tasks bind-mount. A manager keeps the archives, to serve them to other nodes."""

    def __init__(self, directory: Path, carrier: ContentFetcher, is_manager: Callable[[], bool]) -> None:
        self._directory = directory
        self._carrier = carrier
        self._is_manager = is_manager
        self._lock = asyncio.Lock()

    def with_local_paths(self, spec: TaskSpec) -> TaskSpec:
        if not any(contents_of(spec)):
            return spec
        mounts = tuple(
            msgspec.structs.replace(mount, source=str(self._source_of(spec, mount)), read_only=True)
            if mount.content and not mount.seeded_from
            else mount
            for mount in spec.container.mounts
        )
        return msgspec.structs.replace(spec, container=msgspec.structs.replace(spec.container, mounts=mounts))

    async def fetch(self, spec: TaskSpec) -> None:
        for mount in (one for one in spec.container.mounts if one.content):
            files = await self.unpacked(mount)
            if not mount.seeded_from and not (source := self._source_of(spec, mount)).exists():
                async with self._lock:
                    await asyncio.to_thread(_link_tree, files, source)

    async def unpacked(self, mount: Mount) -> Path:
        while not (self._directory / mount.content).is_dir():
            try:
                archive = await self._carrier.ensure_local(mount.content)
            except StackdError as error:
                message = f"cannot fetch {mount.source}: {error.message}"
                raise StackdError(error.code, message, hint=error.hint, retry=error.retry) from error
            async with self._lock:
                await asyncio.to_thread(self._unpack, mount.content, archive)
        return self._directory / mount.content / ROOT

    def _source_of(self, spec: TaskSpec, mount: Mount) -> Path:
        """Return what a task mounts. Other services with the same files must not see its mount points."""
        inner = sorted((path, what and (what.type, what.source)) for path, what in inner_mounts(spec.container, mount).items())
        if not inner:
            return self._directory / mount.content / ROOT
        return self._directory / mount.content / f"{ROOT}-{hashlib.sha256(repr(inner).encode()).hexdigest()[:16]}"

    async def prune(self, needed: Callable[[], Iterable[TaskSpec]]) -> None:
        if not self._directory.is_dir() and self._carrier.store.is_empty:
            return  # the common case
        async with self._lock:
            names = {digest for spec in needed() for digest in contents_of(spec)}
            with suppress(OSError, RuntimeError):  # out of threads or disk: this is retried when the next task ends
                await asyncio.to_thread(self._remove_except, names)

    def _unpack(self, digest: str, archive: Path) -> None:
        """Unpack a downloaded archive of files that tasks bind-mount. Then delete the archive, unless this node is a manager
        that serves it to other nodes.
        """
        path = self._directory / digest
        if not path.is_dir():
            unpack(archive, path)
            log.info("unpacked stack files: content=%s", digest[:12])
        if not self._is_manager():
            self._carrier.store.remove(digest)

    def _remove_except(self, names: set[str]) -> None:
        for path in self._directory.iterdir() if self._directory.is_dir() else ():
            if path.name not in names:
                shutil.rmtree(path, ignore_errors=True)
        if not self._is_manager():
            self._carrier.store.sweep((), UNUSED_SECONDS)


def _link_tree(source: Path, target: Path) -> None:
    if target.exists():
        return
    staging = target.with_suffix(".new")
    shutil.rmtree(staging, ignore_errors=True)
    shutil.copytree(source, staging, symlinks=True, copy_function=os.link)
    staging.rename(target)


class NoFiles:
    """A `MountedFiles` for nodes that can't download bind-mounted git files. The scheduler places no such tasks there."""

    def with_local_paths(self, spec: TaskSpec) -> TaskSpec:
        return spec

    async def fetch(self, spec: TaskSpec) -> None:
        for mount in spec.container.mounts:
            if mount.content:
                await self.unpacked(mount)

    async def unpacked(self, mount: Mount) -> Path:
        raise StackdError("agent.files", "this node cannot fetch the files that the service mounts")

    async def prune(self, needed: Callable[[], Iterable[TaskSpec]]) -> None:
        pass
