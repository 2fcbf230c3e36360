"""Decides from a spec alone which mounts may keep data on a node. `task_data` adds what the nodes have found."""

from __future__ import annotations

import hashlib
import posixpath

from stackd.engine.state.host_policy import is_within
from stackd.spec.stack import Mount, MountType, TaskSpec
from stackd.spec.syntax.mounts import is_node_local

_PER_TASK_FIELDS = (".Task.ID", ".Task.Name")
"""Template fields that make a volume name unique to one task, so that the volume holds no persistent data."""


_SYSTEM_PATHS = ("/dev", "/etc/localtime", "/etc/timezone", "/lib", "/proc", "/run", "/sys", "/var/lib/docker", "/var/run")
"""Paths that describe each host and hold no data of a service. Files often mount them without `:ro`."""

_SCRATCH_FOLDERS = ("/", "/tmp", "/tmp/.X11-unix", "/var/tmp", "/var/log")
"""Folders that belong to the host, although a service may keep its data in a folder below them."""


def persistent_volumes(spec: TaskSpec) -> tuple[str, ...]:
    """Return the names of the volumes in which a task spec keeps data on its node across restarts, with name templates
    unexpanded. Anonymous, per-task and network volumes are left out.
    """
    return tuple(dict.fromkeys(mount.source for mount in spec.container.mounts if _is_persistent(mount)))


def _is_persistent(mount: Mount) -> bool:
    if mount.type is not MountType.VOLUME or not mount.source or is_per_task(mount):
        return False
    return is_node_local(mount.driver, dict(mount.driver_options))


def writable_mounts(spec: TaskSpec) -> set[Mount]:
    return {mount for mount in spec.container.mounts if not mount.read_only and mount.type is not MountType.TMPFS}


def is_socket(mount: Mount) -> bool:
    return mount.type is MountType.BIND and mount.source.endswith(".sock")


def is_folder(name: str) -> bool:
    """Return True if the name of some data is the path of a host folder. No volume's name contains a slash."""
    return name.startswith("/")


def normalize_name(name: str) -> str:
    """Return the name under which data is recorded. A host folder's path loses its dots and its extra slashes."""
    if not is_folder(name):
        return name
    return posixpath.normpath("/" + name.lstrip("/"))


def host_folders(spec: TaskSpec) -> list[Mount]:
    """Return the bind mounts that may hold a service's own files on its node."""
    return [
        mount
        for mount in spec.container.mounts
        if mount.type is MountType.BIND and not mount.content and mount.source != "/" and not is_socket(mount)
        if not any(is_within(mount.source, path) for path in _SYSTEM_PATHS)
    ]


def writable_folders(spec: TaskSpec) -> dict[str, Mount]:
    """Return the bind mounts that are data if their node finds a directory on its own disk there, by normalized path."""
    if not spec.container.mounts:
        return {}  # each forecast asks this of all services
    mounts = (one for one in host_folders(spec) if not one.read_only and is_folder(one.source) and not is_per_task(one))
    by_path = {normalize_name(one.source): one for one in mounts}
    return {path: one for path, one in by_path.items() if path not in _SCRATCH_FOLDERS}


def kept_volume_name(service_id: str, service: str, slot: int, target: str) -> str:
    """Return the name under which a replica's anonymous volume at `target` outlives its tasks.

    The name depends on the service's ID, so a service that is removed and deployed again starts empty.
    """
    digest = hashlib.sha256(f"{service_id} {posixpath.normpath(target)}".encode()).hexdigest()[:12]
    return f"{service}.{slot}.{digest}"


def is_per_task(mount: Mount) -> bool:
    return any(word in mount.source for word in _PER_TASK_FIELDS)
