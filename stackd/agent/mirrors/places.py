"""The executor's directory of a volume, over which the mirrored one is bound. It is on the node's own disk.

While a mirrored volume isn't bound, its `_data` is a link that leads nowhere. No container can start on that, and neither
executor can create an empty volume in its place. The functions block, and raise OSError.
"""

from __future__ import annotations

import os
import secrets
from contextlib import suppress
from pathlib import Path, PurePosixPath

from msgspec.structs import replace

from stackd.agent.executor.monitor import kernel
from stackd.agent.executor.monitor.rootfs.mountinfo import MountInfo, mounts
from stackd.agent.executor.volume_files import DATA, MARK
from stackd.agent.executor.volume_marks import inspect_folder, write_mark
from stackd.agent.mirrors.helper.steps import LEAVING, VOLUMES, remove_tree
from stackd.engine.state.values.data_identity import DataIdentity
from stackd.util.files import sync_directory

_NOWHERE = "/proc/this-mirrored-volume-is-not-mounted"
"""Nobody can create this path."""


def mounts_of(root: Path) -> list[MountInfo]:
    """Return this namespace's mounts of the filesystem that is mounted at `root`, or none if nothing is."""
    table = list(mounts())
    path = os.path.join(os.path.realpath(root.parent), root.name)
    devices = [mount.device for mount in table if mount.path == path and mount.root == "/"]
    return [mount for mount in table if mount.device in devices[-1:]]


def bound_volumes(root: Path) -> frozenset[str]:
    """Return the volumes that are completely bound from the mirror at `root`. A restart of Docker may undo either mount."""
    table = mounts_of(root)
    writable = {mount.path for mount in table if not mount.read_only}
    places = (mount for mount in table if _volume_of(mount) and mount.read_only and f"{mount.path}/{DATA}" in writable)
    return frozenset(_volume_of(mount) for mount in places if os.path.ismount(mount.path))


def unbind(root: Path, name: str = "") -> None:
    """Remove the binds of one volume or of all, and the copies that other mount namespaces have inherited."""
    wanted = PurePosixPath("/", VOLUMES, name)
    for mount in mounts_of(root):
        is_left = any(other.path == mount.path for other in mounts_of(root))  # it may have gone with its parent
        if not is_left or not PurePosixPath(mount.root).is_relative_to(wanted):
            continue
        kernel.unmount(mount.path)
        place = Path(mount.path)
        if _volume_of(mount):
            _renew(place)
        else:
            with suppress(OSError):
                place.rmdir()  # that of a subpath, which the next start creates again


def _volume_of(mount: MountInfo) -> str:
    """Return the volume whose whole directory a mount of a mirror shows, or ""."""
    source = PurePosixPath(mount.root)
    return source.name if source.parent == PurePosixPath("/", VOLUMES) else ""


def _renew(place: Path) -> None:
    """Replace a blocked directory, because deleting a mount point detaches what any other namespace has mounted on it."""
    if not is_blocked(place):
        return
    for entry in place.iterdir():
        if not entry.is_dir():
            entry.unlink()
    with suppress(OSError):  # somebody has put a directory there
        place.rmdir()
    place.mkdir(mode=0o755, exist_ok=True)
    (place / DATA).symlink_to(_NOWHERE)


def is_blocked(place: Path) -> bool:
    return not os.path.ismount(place) and (place / DATA).is_symlink() and os.readlink(place / DATA) == _NOWHERE


def _is_bound(place: Path) -> bool:
    path = os.path.join(os.path.realpath(place.parent), place.name)
    return os.path.ismount(place) and any(mount.path == path and mount.read_only and _volume_of(mount) for mount in mounts())


def is_plain(place: Path) -> bool:
    """Return True if a place has an ordinary volume. Raises OSError if that can't be moved by a rename."""
    folder = place / DATA
    if is_blocked(place) or _is_bound(place):
        return False
    if any(os.path.ismount(path) or path.is_symlink() for path in (place, folder)):
        raise OSError(f"{folder} is behind a link or on a mount of its own")
    return folder.is_dir()


def has_files(place: Path) -> bool:
    if not is_plain(place):
        return False
    with os.scandir(place / DATA) as entries:
        return any(entries)


def unblock(place: Path) -> None:
    """Leave an ordinary volume at a place, which is empty if it was blocked or missing."""
    if is_blocked(place):
        (place / DATA).unlink()
    (place / DATA).mkdir(mode=0o755, parents=True, exist_ok=True)


def block(place: Path) -> None:
    """Replace an empty volume with the link, durably. Fails if it has files."""
    if not is_blocked(place):
        with suppress(FileNotFoundError):
            (place / DATA).rmdir()
        (place / DATA).symlink_to(_NOWHERE)
    for mark in place.glob("stackd-*"):
        mark.unlink()
    remove_tree(place / LEAVING)
    sync_directory(place)


def retire(folder: Path, mark: DataIdentity | None) -> None:
    """Mark the volume with the files `folder` so that the cluster lists it as a stale copy, which no task gets."""
    write_mark(folder, replace(mark or DataIdentity(lineage=secrets.token_hex(8)), is_retired=True))


def move_files(place: Path, folder: Path) -> None:
    """Move a plain volume's files over the empty directory `folder` of another, which is retired first."""
    retire(folder, inspect_folder(place.name, place / DATA).mark)
    (place / DATA).rename(folder)
    for record in place.glob("stackd-*"):
        if record.name != MARK:
            record.rename(folder.with_name(record.name))
    sync_directory(folder.parent)
    sync_directory(place)


def accept_copy(place: Path) -> None:
    """Turn a blocked place into a plain volume with the result of `copy_out`. Its files come last, after its marks."""
    staged = place / LEAVING
    for entry in staged.iterdir():
        if entry.name != DATA:
            entry.rename(place / entry.name)
    sync_directory(place)
    (place / DATA).unlink()
    (staged / DATA).rename(place / DATA)
    staged.rmdir()
    sync_directory(place)
