"""File operations below an open directory. Tasks control its content and the daemon is root, so no link is followed.

Paths are relative, "" is the directory itself, and errors are OSError.
"""

from __future__ import annotations

import ctypes
import errno
import os
import posixpath
import stat
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import BinaryIO

_DIRECTORY = os.O_RDONLY | os.O_DIRECTORY
_CHUNK_BYTES = 4 << 20


class Directory:
    def __init__(self, descriptor: int) -> None:
        self.descriptor = descriptor

    @classmethod
    @contextmanager
    def at(cls, path: str) -> Iterator[Directory]:
        """Open a path of the host, which may be a link."""
        descriptor = os.open(path, _DIRECTORY)
        try:
            yield cls(descriptor)
        finally:
            os.close(descriptor)

    @contextmanager
    def below(self, path: str, *, make: bool = False) -> Iterator[Directory]:
        """Open a directory below this one. With `make`, create the missing ones for the daemon alone."""
        descriptor = os.dup(self.descriptor)
        try:
            for name in filter(None, path.split("/")):
                if name == "..":
                    raise OSError(errno.EINVAL, "the path leads out of its directory", path)
                if make:
                    with suppress(FileExistsError):
                        os.mkdir(name, 0o700, dir_fd=descriptor)
                parent = descriptor
                descriptor = os.open(name, _DIRECTORY | os.O_NOFOLLOW, dir_fd=parent)
                os.close(parent)
            yield Directory(descriptor)
        finally:
            os.close(descriptor)

    def names(self) -> list[str]:
        return os.listdir(self.descriptor)

    def find(self, path: str) -> os.stat_result | None:
        folder, name = posixpath.split(path)
        try:
            with self.below(folder) as parent:
                return os.lstat(name or ".", dir_fd=parent.descriptor)
        except FileNotFoundError:
            return None

    def walk(self, top: str, enters: Callable[[str], bool]) -> Iterator[tuple[str, os.stat_result]]:
        """Yield all entries below `top`, each directory before its content. It reads only those that it `enters`."""
        folders = [top]
        while folders:
            folder = folders.pop()
            entries = []
            with suppress(FileNotFoundError), self.below(folder) as opened:
                for name in opened.names():
                    with suppress(FileNotFoundError):
                        entries.append((posixpath.join(folder, name), os.lstat(name, dir_fd=opened.descriptor)))
            yield from entries
            folders += [path for path, found in entries if stat.S_ISDIR(found.st_mode) and enters(path)]

    @contextmanager
    def reading(self, path: str) -> Iterator[BinaryIO]:
        """Open a regular file. Opening a device or a pipe could have effects."""
        folder, name = posixpath.split(path)
        with self.below(folder) as parent:
            handle = os.open(name, os.O_PATH | os.O_NOFOLLOW, dir_fd=parent.descriptor)
        try:
            if not stat.S_ISREG(os.fstat(handle).st_mode):
                raise OSError(errno.EINVAL, "not a regular file", path)
            with open(f"/proc/self/fd/{handle}", "rb", buffering=0) as file:
                yield file
        finally:
            os.close(handle)

    def copy_file(self, path: str, target: Directory, new_path: str, check: Callable[[], None]) -> None:
        """Copy a file or a link with its owner, mode and times. `check` is called often, and may raise."""
        folder, name = posixpath.split(path)
        new_folder, new_name = posixpath.split(new_path)
        with self.below(folder) as parent, target.below(new_folder) as new_parent:
            found = os.lstat(name, dir_fd=parent.descriptor)
            times = (found.st_atime_ns, found.st_mtime_ns)
            if stat.S_ISLNK(found.st_mode):
                os.symlink(os.readlink(name, dir_fd=parent.descriptor), new_name, dir_fd=new_parent.descriptor)
                with suppress(PermissionError):
                    os.chown(new_name, found.st_uid, found.st_gid, dir_fd=new_parent.descriptor, follow_symlinks=False)
                os.utime(new_name, ns=times, dir_fd=new_parent.descriptor, follow_symlinks=False)
                return
            descriptor = os.open(new_name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600, dir_fd=new_parent.descriptor)
            with open(descriptor, "wb") as copy, parent.reading(name) as original:
                while chunk := original.read(min(_CHUNK_BYTES, found.st_size + 1)):
                    check()
                    copy.write(chunk)
                copy.flush()
                set_owner(descriptor, found, stat.S_IMODE(found.st_mode))
                os.utime(descriptor, ns=times)

    def move(self, path: str, target: Directory) -> None:
        """Move an entry to the same path in another directory of the file system."""
        folder, name = posixpath.split(path)
        with self.below(folder) as parent, target.below(folder, make=True) as new_parent:
            os.rename(name, name, src_dir_fd=parent.descriptor, dst_dir_fd=new_parent.descriptor)

    def sync(self) -> None:
        """Write out the whole file system, which is much faster than one `fsync` for each of many uploads."""
        if ctypes.CDLL(None, use_errno=True).syncfs(self.descriptor):
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


def set_owner(descriptor: int, like: os.stat_result, mode: int) -> None:
    """Set the owner and the mode of a file, as far as its file system allows. A file server may map all users to one."""
    with suppress(PermissionError):
        os.fchown(descriptor, like.st_uid, like.st_gid)
    with suppress(PermissionError):
        os.fchmod(descriptor, mode)
