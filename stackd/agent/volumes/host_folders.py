"""Opens a host folder for a backup or restore, and replaces its content. Blocks.

The daemon works here as root, on paths that tasks can write to. So no link is followed, and the folder is reached through an
open descriptor of its parent, which a task can't swap afterwards.
"""

from __future__ import annotations

import os
import shutil
from contextlib import suppress
from pathlib import Path, PurePosixPath

from stackd.agent.executor.monitor.rootfs.mountinfo import mounts
from stackd.api.agent.volumes import FolderAccess
from stackd.base.errors import StackdError
from stackd.engine.state.host_policy import HostAccess, denied_access, is_within, needs_host
from stackd.engine.state.volumes.persistent_volumes import writable_folders
from stackd.spec.stack import ContainerSpec, TaskSpec

_OWN_PREFIX = ".stackd-"
"""Prefix of the directories that a restore creates inside a mount point."""

RESTORE_LEFTOVERS = f"{_OWN_PREFIX}*.before-*"
"""Pattern of those directories. They hold the previous content, which backups leave out."""


def refusal(path: str, why: str, hint: str | None = None) -> StackdError:
    return StackdError("backup.folder.refused", f"cannot back up or restore the host folder {path}: {why}", hint=hint)


class HostFolder:
    """A checked folder, which need not exist. `path` leads to it until `close`. With `make`, its parents are created."""

    def __init__(self, name: str, access: FolderAccess | None, data_dir: Path | None, *, make: bool = False) -> None:
        _check_access(name, access, data_dir)
        self.name = name
        self._parent = _open_parent(name, make=make)
        self.path = Path(f"/proc/{os.getpid()}/fd/{self._parent}", PurePosixPath(name).name)
        self._mount_points = {one.path for one in mounts() if is_within(one.path, name)}

    def close(self) -> None:
        os.close(self._parent)

    @property
    def is_mount_point(self) -> bool:
        return self.name in self._mount_points

    def has_content(self) -> bool:
        return self.path.is_dir() and bool(_content_of(self.path))

    def beside(self, name: str) -> Path:
        return self.path.with_name(PurePosixPath(name).name)

    def check_replaceable(self, kept: str) -> None:
        """Raise StackdError unless the folder's content can be moved to its sibling `kept`."""
        if inner := self._mount_points - {self.name}:
            raise refusal(self.name, f"another filesystem is mounted at {min(inner)}", "unmount it for the restore")
        if os.path.lexists(self.beside(kept)):
            raise StackdError("backup.volume.exists", f"{kept} already exists on this node")

    def new_workspace(self, kept: str) -> Path:
        """Create a private directory on the folder's filesystem. One that an interrupted restore has left may hold the previous
        content, so its name counts as taken.
        """
        workspace = (self.path if self.is_mount_point else self.path.parent) / f"{_OWN_PREFIX}{self.beside(kept).name}"
        try:
            workspace.mkdir(mode=0o700)
        except FileExistsError:
            raise StackdError("backup.volume.exists", f"an earlier restore has left {workspace.name}") from None
        return workspace

    def swap_entries(self, fresh: Path, kept: str) -> None:
        """Give a mount point, which can't be renamed, the content of `fresh`. `kept` becomes a link to its previous content."""
        if previous := _content_of(self.path):
            (aside := fresh.with_name("previous")).mkdir()
            self.beside(kept).symlink_to(aside.relative_to(self.path.parent))
            for entry in previous:
                entry.rename(aside / entry.name)
        for entry in _content_of(fresh):
            entry.rename(self.path / entry.name)
        info = fresh.stat()
        os.chown(self.path, info.st_uid, info.st_gid)
        shutil.copystat(fresh, self.path)
        shutil.rmtree(fresh)


def _content_of(folder: Path) -> list[Path]:
    return [one for one in folder.iterdir() if one.name != "lost+found" and not one.name.startswith(_OWN_PREFIX)]


def _check_access(name: str, access: FolderAccess | None, data_dir: Path | None) -> None:
    if access is None or name not in writable_folders(TaskSpec(container=ContainerSpec(image="", mounts=access.mounts))):
        raise refusal(name, "it is not a writable bind mount of the service")
    if denied_access([HostAccess("", "", name)], access.allowed):
        raise refusal(name, "the service is not allowed this path", "run `stackd cluster info` to see the allowed paths")
    if data_dir is not None and needs_host(name, own := os.path.realpath(data_dir)):
        raise refusal(name, f"it overlaps stackd's data directory {own}")


def _open_parent(name: str, *, make: bool) -> int:
    """Return a descriptor of a folder's parent. Raises StackdError if the path has anything but directories."""
    flags, path = os.O_PATH | os.O_DIRECTORY | os.O_NOFOLLOW, PurePosixPath(name)
    opened = [os.open("/", flags)]
    try:
        for part in path.parent.parts[1:]:
            if make:
                with suppress(FileExistsError):
                    os.mkdir(part, dir_fd=opened[-1])
            opened.append(os.open(part, flags, dir_fd=opened[-1]))
        with suppress(FileNotFoundError):
            os.close(os.open(path.name, flags, dir_fd=opened[-1]))
        return opened.pop()
    except NotADirectoryError as error:
        raise refusal(name, f'"{error.filename}" is a link or a file', "mount the folder by its real path") from None
    except FileNotFoundError:
        raise StackdError("backup.volume.missing", f"this node has no folder {name}") from None
    finally:
        for descriptor in opened:
            os.close(descriptor)
