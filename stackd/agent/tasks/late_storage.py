"""Keeps a task off the bare mount point of a disk or share that isn't mounted yet (design/volumes).

The node remembers on which mount it has seen each host path. It reads only its table of mounts for that, because a file server
may hang. A replica's writable folder on a local disk is data, which the cluster's record protects instead (`volume_inventory`).
"""

from __future__ import annotations

import asyncio
import json
import logging
import os
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

import msgspec

from stackd.agent.executor.host_folders import (
    LOOKUP_SECONDS,
    TRANSIENT_FILESYSTEMS,
    filesystem_types,
    has_files,
    is_shared,
    mount_point_of,
)
from stackd.api.agent.messages import Assignment
from stackd.base.errors import Retry, TaskFault
from stackd.base.time import HOUR
from stackd.engine.state.host_policy import is_within
from stackd.engine.state.volumes.persistent_volumes import normalize_name
from stackd.spec.stack import TaskSpec
from stackd.spec.volumes.mount_kinds import MountKind, mount_kind
from stackd.util.files import write_atomic
from stackd.util.threads import run_detached

log = logging.getLogger(__name__)

REMEMBERED_PATHS = 1000
"""Maximum number of paths in the file. Those that were seen last stay."""

RENEWAL_NS = HOUR
"""Age at which a sighting is written again, so that a crashing task doesn't write the file at each start."""


class Sighting(NamedTuple):
    """The mount on which a path was seen at the wall time `at`."""

    mount_point: str
    is_shared: bool
    at: int


class KnownMounts:
    """The mounts under the host paths of this node's tasks, kept in `file`."""

    def __init__(self, file: Path, filesystems: Callable[[], Mapping[str, str]] = filesystem_types) -> None:
        self._file = file
        self._filesystems = filesystems
        self._seen: dict[str, Sighting] = {}
        with suppress(FileNotFoundError, ValueError):  # a damaged file is written again
            self._seen = msgspec.convert(json.loads(file.read_bytes()), dict[str, Sighting])

    async def check(self, assignment: Assignment, spec: TaskSpec) -> None:
        """Raise TaskFault, to be retried, while a task's storage isn't mounted."""
        missing = await self.survey(spec)
        for mount in spec.container.mounts:
            path = normalize_name(mount.source)
            sighting = missing.get(path)
            if sighting is not None and (sighting.is_shared or mount.read_only or not assignment.slot):
                message = f"{sighting.mount_point}, which had {path}, is not mounted"
                raise TaskFault("agent.volume.unmounted", message, retry=Retry.LATER)

    async def survey(self, spec: TaskSpec) -> dict[str, Sighting]:
        """Remember the mounts under a task's host paths, and return the paths whose mounts are missing."""
        missing = {}
        for path in {normalize_name(one.source) for one in spec.container.mounts if mount_kind(one) is MountKind.DATA_FOLDER}:
            before = self._seen.get(path)
            try:
                lookup = run_detached(partial(_look_at, path, before, self._filesystems), "mount of a folder")
                found = await asyncio.wait_for(asyncio.wrap_future(lookup), LOOKUP_SECONDS)
            except OSError:  # a mount that hangs, or a path that only Docker Engine may read
                continue
            if found is not None:
                await self._remember(path, found)
            elif before is not None:
                missing[path] = before
        return missing

    async def _remember(self, path: str, found: Sighting) -> None:
        before = self._seen.get(path, Sighting("/", is_shared=False, at=0))
        if before.mount_point == found.mount_point and (found.mount_point == "/" or found.at - before.at < RENEWAL_NS):
            return
        self._seen.pop(path, None)
        if found.mount_point != "/":
            self._seen[path] = found
        self._seen = dict(list(self._seen.items())[-REMEMBERED_PATHS:])
        try:
            await asyncio.to_thread(self._save)
        except OSError as error:
            log.warning("failed to save the mounts of host folders: error=%s", error)

    def _save(self) -> None:
        write_atomic(self._file, json.dumps(self._seen.copy()).encode(), durable=True)


def _look_at(path: str, before: Sighting | None, read_filesystems: Callable[[], Mapping[str, str]]) -> Sighting | None:
    """Return the mount that has `path` now, or None if the one from `before` is missing. Blocks."""
    filesystems = read_filesystems()
    if not is_shared(path, filesystems):
        with suppress(OSError):
            os.stat(os.path.join(path, "."))  # the dot triggers an automount
        path = os.path.realpath(path)
        filesystems = read_filesystems()
    mount_point = mount_point_of(path, filesystems)
    if before is not None and is_within(path, before.mount_point):
        is_bare = filesystems.get(mount_point) == "autofs" or not is_within(mount_point, before.mount_point)
        if is_bare and not _has_new_files(path, before.at):
            return None
    if filesystems.get(mount_point) in TRANSIENT_FILESYSTEMS:
        mount_point = "/"
    return Sighting(mount_point, is_shared(path, filesystems), time.time_ns())


def _has_new_files(path: str, since: int) -> bool:
    """Return True if the user has put files at a path. Older ones were only hidden under the mount."""
    if not os.path.exists(path) or os.stat(path).st_ctime_ns <= since:
        return False
    return not os.path.isdir(path) or has_files(path)
