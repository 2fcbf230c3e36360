"""The identity of the filesystem that holds a host folder, and the rule that notices a missing disk (design/volumes)."""

from __future__ import annotations

from pathlib import PurePosixPath

from stackd.base.records import Record


class Filesystem(Record):
    """The filesystem on which a node has found a host folder.

    - `id`: what the kernel calls it, or "" if that is new with each mount. For some types it depends on the device's number.
    - `has_files`: the folder contains anything but empty directories.
    """

    mount_point: str
    id: str = ""
    has_files: bool = False


def is_unmounted(recorded: Filesystem | None, found: Filesystem | None) -> bool:
    """Return True if a folder's path now leads to the filesystem that its disk used to cover."""
    if recorded is None or found is None:
        return False
    return PurePosixPath(found.mount_point) in PurePosixPath(recorded.mount_point).parents


def is_mounted(recorded: Filesystem | None, found: Filesystem | None) -> bool:
    """Return True if a folder's path is known to lead to a disk, and not to the bare mount point of its own."""
    return found is not None and not is_unmounted(recorded, found)


def is_disk_missing(recorded: Filesystem | None, found: Filesystem | None) -> bool:
    """Return True if a bare mount point, or a blank disk, has taken the place of a folder's filesystem.

    Files on another filesystem count as a copy, and an empty folder on the same one as emptied on purpose.
    """
    if recorded is None or found is None or found.has_files:
        return False
    if is_unmounted(recorded, found):
        return True
    is_same = found.mount_point == recorded.mount_point and found.id == recorded.id
    return recorded.has_files and not is_same
