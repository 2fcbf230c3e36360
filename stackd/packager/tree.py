"""A tree of files in memory, and its form as a tar archive. The same tree always gives the same archive."""

from __future__ import annotations

import io
import tarfile
import zlib
from collections.abc import Iterable
from compression import zstd
from pathlib import PurePosixPath
from typing import NamedTuple

EPOCH = 1_700_000_000
"""The modification time of folders and links, and the latest one of a file."""

_TIME_RANGE = 1 << 29
"""17 years, in seconds."""


class File(NamedTuple):
    data: bytes
    is_executable: bool = False


class Link(NamedTuple):
    target: str


type Tree = dict[str, File | Link]
"""Entries by their relative paths. Folders are implied."""


def below(folder: str, tree: Tree) -> Tree:
    return {f"{folder.strip('/')}/{path}": entry for path, entry in tree.items()}


def folders_of(tree: Tree) -> set[str]:
    return {str(parent) for path in tree for parent in PurePosixPath(path).parents}


def pack(tree: Tree, folders: Iterable[str], *, level: int = 9) -> bytes:
    """Return a tar archive of the tree and these folders, owned by root, and compressed with zstd."""
    options: dict[int, int] = {zstd.CompressionParameter.compression_level: level, zstd.CompressionParameter.checksum_flag: 1}
    buffer = io.BytesIO()
    with (
        zstd.open(buffer, "wb", options=options) as compressed,
        tarfile.open(fileobj=compressed, mode="w", format=tarfile.GNU_FORMAT) as archive,
    ):
        for folder in sorted(folders):
            archive.addfile(_member(folder, tarfile.DIRTYPE, 0o755))
        for path in sorted(tree, key=lambda path: (isinstance(tree[path], Link), path)):  # dpkg wants links last
            _add(archive, path, tree[path])
    return buffer.getvalue()


def unpack(packed: bytes) -> Tree:
    """Return the tree that `pack` was given."""
    tree: Tree = {}
    with tarfile.open(fileobj=io.BytesIO(zstd.decompress(packed))) as archive:
        for member in archive:
            if not member.isdir():
                tree[member.name.removeprefix("./")] = read_entry(archive, member)
    return tree


def read_entry(archive: tarfile.TarFile, member: tarfile.TarInfo) -> File | Link:
    """Read a member of an archive that isn't a folder."""
    if member.issym():
        return Link(member.linkname)
    content = archive.extractfile(member)
    assert content is not None
    return File(content.read(), bool(member.mode & 0o100))


def _add(archive: tarfile.TarFile, path: str, entry: File | Link) -> None:
    if isinstance(entry, Link):
        member = _member(path, tarfile.SYMTYPE, 0o777)
        member.linkname = entry.target
        archive.addfile(member)
        return
    member = _member(path, tarfile.REGTYPE, 0o755 if entry.is_executable else 0o644)
    member.size = len(entry.data)
    # Python trusts bytecode whose source has the same time and size. With a time that follows from the content, an upgrade
    # keeps the bytecode of unchanged files, and voids all other.
    member.mtime = EPOCH - zlib.crc32(entry.data) % _TIME_RANGE
    archive.addfile(member, io.BytesIO(entry.data))


def _member(path: str, kind: bytes, mode: int) -> tarfile.TarInfo:
    member = tarfile.TarInfo("." if path == "." else f"./{path}")
    member.type = kind
    member.mode = mode
    member.mtime = EPOCH
    member.uname = member.gname = "root"
    return member
