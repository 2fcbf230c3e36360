"""Creates and extracts the tar streams used by `docker cp`.

This code also runs as root inside a task's untrusted file system (`agent.executor.monitor.archive`). It therefore never looks
up user names, never writes through a symlink, and rejects archive paths that escape the target directory.
"""

from __future__ import annotations

import os
import shutil
import stat
import tarfile

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator
    from typing import BinaryIO

_CHUNK = 1 << 18
_KINDS = {
    stat.S_IFREG: tarfile.REGTYPE,
    stat.S_IFDIR: tarfile.DIRTYPE,
    stat.S_IFLNK: tarfile.SYMTYPE,
    stat.S_IFIFO: tarfile.FIFOTYPE,
    stat.S_IFCHR: tarfile.CHRTYPE,
    stat.S_IFBLK: tarfile.BLKTYPE,
}


class Unfit(Exception):
    """The archive contains an entry that cannot be extracted to the target directory."""


def base_of(path: str) -> str:
    """Return the top-level archive name for `path`: its last component, or "." for `dir/.` (the directory's contents)."""
    if path.endswith("/.") or path == ".":
        return "."
    return os.path.basename(path.rstrip("/")) or "/"


def pack(path: str, name: str, into: BinaryIO, *, owner: tuple[int, int] | None = None) -> None:
    """Write the file or directory at `path` to a tar stream under `name`, optionally overriding its owner.

    Sockets, and files that are deleted during the walk, are skipped. Raises OSError.
    """
    inodes: dict[tuple[int, int], str] = {}
    with tarfile.open(fileobj=into, mode="w|", format=tarfile.PAX_FORMAT, bufsize=_CHUNK) as archive:
        for place, called, found in _below(path, name):
            entry = _entry(place, called, found)
            if entry is None:
                continue
            entry.uid, entry.gid = owner or (found.st_uid, found.st_gid)
            first = inodes.setdefault((found.st_dev, found.st_ino), called) if found.st_nlink > 1 else called
            if first != called and not entry.isdir():
                entry.type, entry.linkname, entry.size = tarfile.LNKTYPE, first, 0
            _add(archive, entry, place)
            archive.members = []  # type: ignore[attr-defined]  # otherwise tarfile keeps every entry in memory


def _below(path: str, name: str) -> Iterator[tuple[str, str, os.stat_result]]:
    """Yield (path, archive name, stat) for `path` and everything under it, each directory before its contents."""
    left = [(path, name, os.lstat(path))]
    while left:
        place, called, found = left.pop()
        yield place, called, found
        if not stat.S_ISDIR(found.st_mode):
            continue
        above = called.rstrip("/")
        for inner in sorted(os.listdir(place), reverse=True):
            try:
                below = os.path.join(place, inner)
                left.append((below, f"{above}/{inner}", os.lstat(below)))
            except FileNotFoundError:
                pass  # deleted since it was listed


def _entry(place: str, name: str, found: os.stat_result) -> tarfile.TarInfo | None:
    kind = _KINDS.get(stat.S_IFMT(found.st_mode))
    if kind is None:
        return None
    entry = tarfile.TarInfo(name)
    entry.type, entry.mode, entry.mtime = kind, stat.S_IMODE(found.st_mode), found.st_mtime
    if entry.isreg():
        entry.size = found.st_size
    elif entry.issym():
        entry.linkname = os.readlink(place)
    elif entry.isdev() and not entry.isfifo():
        entry.devmajor, entry.devminor = os.major(found.st_rdev), os.minor(found.st_rdev)
    return entry


def _add(archive: tarfile.TarFile, entry: tarfile.TarInfo, place: str) -> None:
    if not entry.isreg():
        archive.addfile(entry)
        return
    with open(place, "rb") as file:
        archive.addfile(entry, _Steady(file))  # type: ignore[arg-type]  # tarfile only calls read()


class _Steady:
    """A file reader that pads with zeros, so the tar entry keeps its declared size if the file shrinks while being read."""

    def __init__(self, file: BinaryIO) -> None:
        self._file = file

    def read(self, size: int) -> bytes:
        return self._file.read(size).ljust(size, b"\0")


def unpack(
    source: BinaryIO,
    folder: str,
    *,
    renamed: tuple[str, str] | None = None,
    owner: tuple[int, int] | None = None,
    keeps_owners: bool = False,
    keeps_kinds: bool = True,
) -> int:
    """Extract a tar stream into a directory and return the number of entries.

    `renamed` is an (old, new) pair that renames the top-level entry. Files are owned by `owner` or, with `keeps_owners`, by the
    owners recorded in the archive. With `keeps_kinds`, a file never replaces a directory, nor a directory a file.

    Raises InvalidArchive, OSError or tarfile.TarError.
    """
    count, times = 0, []
    with tarfile.open(fileobj=source, mode="r|*", bufsize=_CHUNK) as archive:
        for member in archive:
            archive.members = []  # type: ignore[attr-defined]
            parts = _parts(member.name, renamed)
            count += 1
            if not parts:
                continue  # the target directory itself, which already exists
            place = os.path.join(_folder(folder, parts[:-1]), parts[-1])
            _make_room(member, place, keeps_kinds=keeps_kinds)
            if member.islnk():
                linked = _parts(member.linkname, renamed)
                os.link(os.path.join(_folder(folder, linked[:-1]), linked[-1]), place, follow_symlinks=False)
                continue  # a hard link shares the owner and mode of its target
            _make(archive, member, place)
            if owner is not None or keeps_owners:
                os.chown(place, *(owner or (member.uid, member.gid)), follow_symlinks=False)
            if not member.issym():
                os.chmod(place, member.mode & 0o7777)
            times.append((place, member.mtime))
    for place, time in reversed(times):  # directories last: creating a child changes the parent's mtime
        os.utime(place, (time, time), follow_symlinks=False)
    return count


def _parts(name: str, renamed: tuple[str, str] | None) -> list[str]:
    """Split an archive path into components and apply `renamed`. Raises InvalidArchive if the path escapes the directory."""
    parts = [part for part in name.split("/") if part not in ("", ".")]
    if ".." in parts or "\0" in name:
        raise Unfit(f"archive entry {name} escapes the target directory")
    if renamed is None:
        return parts
    old, new = renamed
    if old in (".", "/"):
        return [new, *parts]
    if parts[:1] != [old]:
        raise Unfit(f"archive entry {name} is not under {old}")
    return [new, *parts[1:]]


def _folder(folder: str, parts: list[str]) -> str:
    """Create any missing directories along `parts`, and return the last one.

    Raises InvalidArchive if a component exists and is a symlink or not a directory.
    """
    place = folder
    for part in parts:
        place = os.path.join(place, part)
        if not os.path.lexists(place):
            os.mkdir(place, 0o755)
        elif os.path.islink(place) or not os.path.isdir(place):
            raise Unfit(f"{place} is not a directory")
    return place


def _make_room(member: tarfile.TarInfo, place: str, *, keeps_kinds: bool) -> None:
    if not os.path.lexists(place):
        return
    is_folder = os.path.isdir(place) and not os.path.islink(place)
    if is_folder and member.isdir():
        return
    if keeps_kinds and is_folder:
        raise Unfit(f"cannot overwrite directory {place} with non-directory {member.name}")
    if keeps_kinds and member.isdir():
        raise Unfit(f"cannot overwrite non-directory {place} with directory {member.name}")
    shutil.rmtree(place) if is_folder else os.unlink(place)


def _make(archive: tarfile.TarFile, member: tarfile.TarInfo, place: str) -> None:
    if member.isdir():
        if not os.path.isdir(place):
            os.mkdir(place, 0o700)
    elif member.issym():
        os.symlink(member.linkname, place)
    elif member.isfifo():
        os.mkfifo(place)
    elif member.isreg():
        content = archive.extractfile(member)
        assert content is not None
        with open(place, "xb") as file:
            while data := content.read(_CHUNK):
                file.write(data)
    else:
        raise Unfit(f"archive entry {member.name} is not a file, directory or link")
