"""Decides which of a task's volumes keep data on its node."""

from __future__ import annotations

from stackd.spec.mounts import is_node_local
from stackd.spec.stack import Mount, MountType, TaskSpec

_PER_TASK_FIELDS = (".Task.ID", ".Task.Name")
"""Template fields that make a volume name unique to one task, so that the volume holds no persistent data."""


def persistent_volumes(spec: TaskSpec) -> tuple[str, ...]:
    """Return the names of the volumes in which a task spec keeps data on its node across restarts, with name templates
    unexpanded. Anonymous, per-task and network volumes are left out.
    """
    return tuple(dict.fromkeys(mount.source for mount in spec.container.mounts if _is_persistent(mount)))


def _is_persistent(mount: Mount) -> bool:
    if mount.type is not MountType.VOLUME or not mount.source or any(word in mount.source for word in _PER_TASK_FIELDS):
        return False
    return is_node_local(mount.driver, dict(mount.driver_options))


def writable_mounts(spec: TaskSpec) -> set[Mount]:
    return {mount for mount in spec.container.mounts if not mount.read_only and mount.type is not MountType.TMPFS}
