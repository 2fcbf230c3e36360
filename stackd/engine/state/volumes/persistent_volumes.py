"""Decides from a task spec alone which mounts may keep data on a node, and under which names the data is recorded.

The spec can't give the whole answer: a bind mount may be a single file or lie on NFS, and the image may declare further
volumes. `task_data` adds the facts that nodes have reported.
"""

from __future__ import annotations

import hashlib
import posixpath
import re

from stackd.spec.stack import Mount, TaskSpec
from stackd.spec.volumes.mount_kinds import FOLDERS, MountKind, is_written, mount_kind


def persistent_volumes(spec: TaskSpec) -> tuple[str, ...]:
    """Return the names of the volumes in which a task spec keeps data on its node across restarts, with name templates
    unexpanded. Anonymous, per-task and network volumes are left out.
    """
    names = (mount.source for mount in spec.container.mounts if mount_kind(mount) is MountKind.LOCAL_VOLUME)
    return tuple(dict.fromkeys(names))


def writable_mounts(spec: TaskSpec) -> set[Mount]:
    return {mount for mount in spec.container.mounts if is_written(mount)}


def is_folder(name: str) -> bool:
    """Return True if the name of some data is the path of a host folder. No volume's name starts with a slash."""
    return name.startswith("/")


def is_generated_name(volume: str) -> bool:
    """Return True for a name that Docker has made up for an anonymous volume."""
    return bool(re.fullmatch("[0-9a-f]{64}", volume))


def normalize_name(name: str) -> str:
    """Return the name under which data is recorded: `/srv//app/../db/` becomes `/srv/db`. A volume's name is unchanged."""
    if not is_folder(name):
        return name
    return posixpath.normpath("/" + name.lstrip("/"))


def host_folders(spec: TaskSpec) -> list[Mount]:
    """Return the bind mounts of host folders, without sockets and system paths such as `/proc`.

    Unlike `writable_folders`, the result includes read-only mounts, per-task paths, and the host's own folders such as `/tmp`.
    """
    return [mount for mount in spec.container.mounts if mount_kind(mount) in FOLDERS]


def writable_folders(spec: TaskSpec) -> dict[str, Mount]:
    """Return the writable bind mounts that may have a service's data, such as `/srv/db`, by normalized host path.

    A `DATA_FOLDER` is any host path but a socket, a system path, a per-task path, or one of the host's own folders such as
    `/tmp`.
    """
    if not spec.container.mounts:
        return {}  # a fast path, because each forecast calls this function for every service
    folders = (mount for mount in spec.container.mounts if mount_kind(mount) is MountKind.DATA_FOLDER)
    return {normalize_name(mount.source): mount for mount in folders if not mount.read_only and is_folder(mount.source)}


def kept_volume_name(service_id: str, service: str, slot: int, target: str) -> str:
    """Return the name under which a replica's anonymous volume at `target` outlives its tasks.

    The name depends on the service's ID, so a service that is removed and deployed again starts empty.
    """
    digest = hashlib.sha256(f"{service_id} {posixpath.normpath(target)}".encode()).hexdigest()[:12]
    return f"{service}.{slot}.{digest}"


def names_overlap(first: str, second: str) -> bool:
    """Return True if two volumes or directories are the same, or one directory is inside the other."""
    ours = normalize_name(first).rstrip("/") + "/"
    theirs = normalize_name(second).rstrip("/") + "/"
    return ours.startswith(theirs) or theirs.startswith(ours)
