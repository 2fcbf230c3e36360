"""Classifies a mount by what its source holds (design/volumes). Pure.

Each rule about data names the kinds that it counts. `mount_targets` adds what the path in the container reveals.
"""

from __future__ import annotations

import enum
import posixpath

from stackd.spec.document import MountDocument
from stackd.spec.stack import Mount, MountType
from stackd.spec.syntax.mounts import is_node_local


class MountKind(enum.StrEnum):
    MEMORY = enum.auto()
    IMAGE = enum.auto()
    PIPE = enum.auto()
    CLUSTER_VOLUME = enum.auto()
    PACKED_FILES = enum.auto()
    """Read-only files from git or from `apply`, which the node fetches from the managers."""

    ANONYMOUS_VOLUME = enum.auto()
    """A volume without a name. `anonymous_volumes` says when it outlives its task."""
    TASK_VOLUME = enum.auto()
    """A volume whose name is new for each task."""
    LOCAL_VOLUME = enum.auto()
    """A named volume on the node's own disk."""
    REMOTE_VOLUME = enum.auto()
    """A named volume of a file server or a plugin."""

    SOCKET = enum.auto()
    SYSTEM_PATH = enum.auto()
    """A path that describes each host. Files often mount it without `:ro`."""
    SCRATCH_FOLDER = enum.auto()
    """A folder that belongs to the host, although a service may keep its data in a folder below it."""
    TASK_FOLDER = enum.auto()
    """A host folder whose path is new for each task."""
    DATA_FOLDER = enum.auto()
    """Any other path of the host. Only its node can tell if it is a mere file, or on a file server."""


LASTING_VOLUMES = frozenset({MountKind.LOCAL_VOLUME, MountKind.REMOTE_VOLUME})
NAMED_VOLUMES = LASTING_VOLUMES | {MountKind.TASK_VOLUME}
VOLUMES = NAMED_VOLUMES | {MountKind.ANONYMOUS_VOLUME}

FOLDERS = frozenset({MountKind.DATA_FOLDER, MountKind.TASK_FOLDER, MountKind.SCRATCH_FOLDER})
HOST_PATHS = FOLDERS | {MountKind.SOCKET, MountKind.SYSTEM_PATH}

_KIND_OF_TYPE: dict[str, MountKind] = {
    MountType.TMPFS: MountKind.MEMORY,
    MountType.IMAGE: MountKind.IMAGE,
    MountType.NPIPE: MountKind.PIPE,
    MountType.CLUSTER: MountKind.CLUSTER_VOLUME,
}

_SYSTEM_PATHS = (
    "/dev/",
    "/etc/localtime/",
    "/etc/timezone/",
    "/lib/",
    "/proc/",
    "/run/",
    "/sys/",
    "/var/lib/docker/",
    "/var/run/",
)
_SCRATCH_FOLDERS = ("/", "/tmp", "/tmp/.X11-unix", "/var/tmp", "/var/log")


def mount_kind(mount: Mount | MountDocument) -> MountKind:
    """Return what a mount holds.

    A file's mount has no driver and no packed files until it is resolved, so its volume counts as local, and its path as the
    host's.
    """
    if mount.type in _KIND_OF_TYPE:
        return _KIND_OF_TYPE[mount.type]
    if mount.type == MountType.BIND:
        return _bind_kind(mount)
    if not mount.source:
        return MountKind.ANONYMOUS_VOLUME
    if is_per_task(mount.source):
        return MountKind.TASK_VOLUME
    if isinstance(mount, Mount) and has_remote_driver(mount):
        return MountKind.REMOTE_VOLUME
    return MountKind.LOCAL_VOLUME


def _bind_kind(mount: Mount | MountDocument) -> MountKind:
    if isinstance(mount, Mount) and mount.content:
        return MountKind.PACKED_FILES
    path = mount.source
    if is_socket_name(path):
        return MountKind.SOCKET
    if path == "/":
        return MountKind.SYSTEM_PATH
    if f"{path}/".startswith(_SYSTEM_PATHS) and ".." not in path.split("/"):
        return MountKind.SYSTEM_PATH
    if is_per_task(path):
        return MountKind.TASK_FOLDER
    if posixpath.normpath(path).replace("//", "/") in _SCRATCH_FOLDERS:  # normpath keeps two leading slashes
        return MountKind.SCRATCH_FOLDER
    return MountKind.DATA_FOLDER


def is_written(mount: Mount | MountDocument) -> bool:
    """Return True if a task can write through a mount to anything but its own memory."""
    return not mount.read_only and mount_kind(mount) is not MountKind.MEMORY


def writes_to(mount: Mount | MountDocument, kinds: frozenset[MountKind]) -> bool:
    """Return True if a mount is writable, and of one of these kinds."""
    return not mount.read_only and mount_kind(mount) in kinds


def has_remote_driver(mount: Mount) -> bool:
    return not is_node_local(mount.driver, dict(mount.driver_options))


def is_socket_name(source: str) -> bool:
    return source.endswith(".sock")


def is_per_task(source: str) -> bool:
    """Return True if a template gives each task another volume or path."""
    return ".Task.ID" in source or ".Task.Name" in source
