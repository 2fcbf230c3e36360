"""Tells a folder on this node's own disk from one that other nodes may have too."""

from __future__ import annotations

import asyncio
import enum
import os
from collections.abc import Mapping
from concurrent.futures import Future
from functools import partial
from pathlib import PurePosixPath

from stackd.agent.executor.monitor.rootfs.mountinfo import mounts
from stackd.util.threads import run_detached

_SHARED_FILESYSTEMS = frozenset({
    "9p", "afs", "beegfs", "blobfuse", "blobfuse2", "ceph", "ceph-fuse", "cifs", "davfs", "gcsfuse", "geesefs", "gfs2",
    "glusterfs", "gpfs", "juicefs", "lizardfs", "lustre", "mfs", "nfs", "nfs4", "ocfs2", "pvfs2", "rclone", "s3fs",
    "seaweedfs", "smb3", "sshfs", "virtiofs",
})  # fmt: skip
"""Types of network and cluster filesystems, without the prefix `fuse.`. Any other counts as local, which loses no data."""

LOOKUP_SECONDS = 3.0
"""Time after which a path that doesn't answer is taken to be on a local disk."""

_lookups: dict[str, Future[FolderKind]] = {}
"""The unfinished lookups by path, so that a hung disk costs one thread."""


class FolderKind(enum.Enum):
    LOCAL = enum.auto()
    ABSENT = enum.auto()
    """Nothing is there, and a new folder would be local."""
    OTHER = enum.auto()
    """A path on a shared filesystem, or no directory."""


async def find_folder(path: str) -> FolderKind:
    """Say what this host has at `path`."""
    if (lookup := _lookups.get(path)) is None:
        lookup = _lookups[path] = run_detached(partial(_inspect, path), "host folder")
        lookup.add_done_callback(lambda _: _lookups.pop(path, None))
    try:
        return await asyncio.wait_for(asyncio.wrap_future(lookup), LOOKUP_SECONDS)
    except OSError:  # a timeout, or a path that only Docker Engine may read
        return FolderKind.LOCAL


def _inspect(path: str) -> FolderKind:
    if is_shared(path, _filesystems()):
        return FolderKind.OTHER  # without touching a file server, which may hang
    try:
        os.stat(os.path.join(path, "."))  # the dot triggers an automount
        kind = FolderKind.LOCAL
    except NotADirectoryError:
        kind = FolderKind.OTHER
    except FileNotFoundError:
        kind = FolderKind.ABSENT
    return FolderKind.OTHER if is_shared(os.path.realpath(path), _filesystems()) else kind


def _filesystems() -> dict[str, str]:
    return {mount.path: mount.kind for mount in mounts()}


def is_shared(path: str, filesystems: Mapping[str, str]) -> bool:
    """Return True if the innermost mount that contains `path` is shared. `filesystems` has the types by mount point."""
    kinds = (filesystems.get(str(one)) for one in (PurePosixPath(path), *PurePosixPath(path).parents))
    return next(filter(None, kinds), "").removeprefix("fuse.") in _SHARED_FILESYSTEMS
