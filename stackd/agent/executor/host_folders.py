"""Tells a folder on this node's own disk from one that other nodes may have too, and identifies its filesystem."""

from __future__ import annotations

import asyncio
import enum
import os
from collections.abc import Mapping
from concurrent.futures import Future
from functools import partial
from pathlib import Path, PurePosixPath
from typing import NamedTuple

from stackd.agent.executor.monitor.rootfs.mountinfo import mounts
from stackd.engine.state.values.filesystems import Filesystem
from stackd.util.threads import run_detached

_SHARED_FILESYSTEMS = frozenset({
    "9p", "afs", "beegfs", "blobfuse", "blobfuse2", "ceph", "ceph-fuse", "cifs", "davfs", "gcsfuse", "geesefs", "gfs2",
    "glusterfs", "gpfs", "juicefs", "lizardfs", "lustre", "mfs", "nfs", "nfs4", "ocfs2", "pvfs2", "rclone", "s3fs",
    "seaweedfs", "smb3", "sshfs", "virtiofs",
})  # fmt: skip
"""Types of network and cluster filesystems, without the prefix `fuse.`. Any other counts as local, which loses no data."""

TRANSIENT_FILESYSTEMS = frozenset({"overlay", "ramfs", "tmpfs"})
"""Types whose ID can change with each mount."""

_SEARCHED_DIRECTORIES = 200
"""Number of directories after which a folder counts as having files."""

LOOKUP_SECONDS = 3.0
"""Time after which a path that doesn't answer is taken to be on a local disk."""

_lookups: dict[str, Future[FoundFolder]] = {}
"""The unfinished lookups by path, so that a hung disk costs one thread."""


class FolderKind(enum.Enum):
    LOCAL = enum.auto()
    ABSENT = enum.auto()
    """Nothing is there, and a new folder would be local."""
    OTHER = enum.auto()
    """A path on a shared filesystem, or no directory."""


class FoundFolder(NamedTuple):
    """The result of looking up a path on a host. `real_path` is set if the path leads through a link."""

    kind: FolderKind
    filesystem: Filesystem | None = None
    real_path: str = ""
    mount_point: str = ""
    """For an absent folder, that of the filesystem on which it would be created."""


async def find_folder(path: str) -> FoundFolder:
    """Say what this host has at `path`."""
    if (lookup := _lookups.get(path)) is None:
        lookup = _lookups[path] = run_detached(partial(_inspect, path), "host folder")
        lookup.add_done_callback(lambda _: _lookups.pop(path, None))
    try:
        return await asyncio.wait_for(asyncio.wrap_future(lookup), LOOKUP_SECONDS)
    except OSError:  # a timeout, or a path that only Docker Engine may read
        return FoundFolder(FolderKind.LOCAL)


def _inspect(path: str) -> FoundFolder:
    if is_shared(path, filesystem_types()):
        return FoundFolder(FolderKind.OTHER)  # without touching a file server, which may hang
    kind = _kind_at(path)
    real_path = os.path.realpath(path)
    filesystems = filesystem_types()
    if is_shared(real_path, filesystems):
        return FoundFolder(FolderKind.OTHER)
    if kind is FolderKind.ABSENT:
        return FoundFolder(kind, mount_point=_as_text(mount_point_of(real_path, filesystems)))
    if kind is not FolderKind.LOCAL:
        return FoundFolder(kind)
    link_target = _as_text(real_path) if real_path != path else ""
    return FoundFolder(kind, _identify(real_path, filesystems), link_target)


def _kind_at(path: str) -> FolderKind:
    try:
        os.stat(os.path.join(path, "."))  # the dot triggers an automount
    except NotADirectoryError:
        return FolderKind.OTHER
    except FileNotFoundError:
        return FolderKind.ABSENT
    return FolderKind.LOCAL


def _identify(path: str, filesystems: Mapping[str, str]) -> Filesystem:
    mount_point = mount_point_of(path, filesystems)
    is_transient = filesystems.get(mount_point) in TRANSIENT_FILESYSTEMS
    filesystem_id = "" if is_transient else f"{os.statvfs(path).f_fsid:x}"
    return Filesystem(mount_point=_as_text(mount_point), id=filesystem_id, has_files=has_files(path))


def _as_text(path: str) -> str:
    """Make a path fit for a report. A link can lead to a name that isn't UTF-8."""
    return os.fsencode(path).decode(errors="replace")


async def has_files_at(folder: Path | None, path: str) -> bool:
    """Return True if the relative `path` in a folder is a file, or has any. None is an absent folder. Raises OSError."""
    if folder is None:
        return False
    lookup = run_detached(partial(_has_files_at, folder, path), "files in a folder")
    return await asyncio.wait_for(asyncio.wrap_future(lookup), LOOKUP_SECONDS)


def _has_files_at(folder: Path, path: str) -> bool:
    for name in filter(None, path.split("/")):
        folder /= name
        if name == ".." or folder.is_symlink():  # a task's link must not lead the daemon through the host
            raise OSError(f"{path} may lead out of its folder")
    if folder.is_dir():
        return has_files(str(folder))
    return folder.exists()


def has_files(path: str) -> bool:
    """Return False for a tree of empty directories, such as `lost+found`, or those that Docker creates for bind mounts."""
    directories = [path]
    for directory in directories:
        with os.scandir(directory) as entries:
            for entry in entries:
                if not entry.is_dir(follow_symlinks=False) or len(directories) >= _SEARCHED_DIRECTORIES:
                    return True
                directories.append(entry.path)
    return False


def filesystem_types() -> dict[str, str]:
    return {mount.path: mount.kind for mount in mounts()}


def is_shared(path: str, filesystems: Mapping[str, str]) -> bool:
    """Return True if the innermost mount that contains `path` is shared. `filesystems` has the types by mount point."""
    kind = filesystems.get(mount_point_of(path, filesystems), "")
    return kind.removeprefix("fuse.") in _SHARED_FILESYSTEMS


def mount_point_of(path: str, filesystems: Mapping[str, str]) -> str:
    outwards = map(str, (PurePosixPath(path), *PurePosixPath(path).parents))
    return next((folder for folder in outwards if folder in filesystems), "/")
