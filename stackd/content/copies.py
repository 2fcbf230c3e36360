"""Copies of files out of a tree and into one, as the tar streams of `docker cp`.

It also runs as root in the file tree of a task, which may be full of traps (`agent.executor.monitor.archive`). So it looks up
no names of users, nothing is written through a link, and no name in an archive leads out of the folder that it is for.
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
    """The archive holds what can't be laid out here."""


def base_of(path: str) -> str:
    """The name under which a path's files are in its archive: that of the last part; "." for `folder/.`, what is in it."""
    if path.endswith("/.") or path == ".":
        return "."
    return os.path.basename(path.rstrip("/")) or "/"


def pack(path: str, name: str, into: BinaryIO, *, owner: tuple[int, int] | None = None) -> None:
    """Write the file or folder as `name`, as if it were the `owner`'s. What vanishes meanwhile is left out, and so are sockets.
    Raises OSError."""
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
            archive.members = []  # type: ignore[attr-defined]  # else it would keep all of them in memory


def _below(path: str, name: str) -> Iterator[tuple[str, str, os.stat_result]]:
    """The file itself, and all below it; folders come before what is in them."""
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
                pass  # it has just been removed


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
        archive.addfile(entry, _Steady(file))  # type: ignore[arg-type]  # all that is asked of it is to read


class _Steady:
    """A file that is always as long as its entry says: one that gets shorter meanwhile ends with zeros."""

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
    """Lay out an archive in a folder; how many entries it had. `renamed`: what is called the first in it gets the second name.
    All files are given to the `owner`, or with `keeps_owners` to those that the archive names. `keeps_kinds`: never put a file
    in the place of a folder, nor the other way round. Raises Unfit, OSError and tarfile.TarError."""
    count, times = 0, []
    with tarfile.open(fileobj=source, mode="r|*", bufsize=_CHUNK) as archive:
        for member in archive:
            archive.members = []  # type: ignore[attr-defined]
            parts = _parts(member.name, renamed)
            count += 1
            if not parts:
                continue  # the folder itself, which is there
            place = os.path.join(_folder(folder, parts[:-1]), parts[-1])
            _make_room(member, place, keeps_kinds=keeps_kinds)
            if member.islnk():
                linked = _parts(member.linkname, renamed)
                os.link(os.path.join(_folder(folder, linked[:-1]), linked[-1]), place, follow_symlinks=False)
                continue  # owner and mode are those of the other name
            _make(archive, member, place)
            if owner is not None or keeps_owners:
                os.chown(place, *(owner or (member.uid, member.gid)), follow_symlinks=False)
            if not member.issym():
                os.chmod(place, member.mode & 0o7777)
            times.append((place, member.mtime))
    for place, time in reversed(times):  # folders last: what is made in them changes theirs
        os.utime(place, (time, time), follow_symlinks=False)
    return count


def _parts(name: str, renamed: tuple[str, str] | None) -> list[str]:
    """The names on the way from the folder. Raises Unfit for one that leads out."""
    parts = [part for part in name.split("/") if part not in ("", ".")]
    if ".." in parts or "\0" in name:
        raise Unfit(f"{name} leads out of the folder")
    if renamed is None:
        return parts
    old, new = renamed
    if old in (".", "/"):
        return [new, *parts]
    if parts[:1] != [old]:
        raise Unfit(f"{name} is not {old}")
    return [new, *parts[1:]]


def _folder(folder: str, parts: list[str]) -> str:
    """The folder at the end of the way, made if it's missing. Raises Unfit if something else is on it: a link, too."""
    place = folder
    for part in parts:
        place = os.path.join(place, part)
        if not os.path.lexists(place):
            os.mkdir(place, 0o755)
        elif os.path.islink(place) or not os.path.isdir(place):
            raise Unfit(f"{place} is no folder")
    return place


def _make_room(member: tarfile.TarInfo, place: str, *, keeps_kinds: bool) -> None:
    if not os.path.lexists(place):
        return
    is_folder = os.path.isdir(place) and not os.path.islink(place)
    if is_folder and member.isdir():
        return
    if keeps_kinds and is_folder:
        raise Unfit(f"{place} is a folder, and {member.name} isn't")
    if keeps_kinds and member.isdir():
        raise Unfit(f"{place} is no folder, and {member.name} is")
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
        raise Unfit(f"{member.name} is neither file, folder nor link")
