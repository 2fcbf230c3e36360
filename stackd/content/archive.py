"""Reproducible tar archives of a file or directory. The same files always produce the same bytes and the same digest.

An archive has one top-level entry, `root`. A directory's contents follow under `root/`, in sorted order. Timestamps and owners
are not stored: on each node, the files belong to root and carry the time of extraction.
"""

from __future__ import annotations

import shutil
import tarfile
from collections.abc import Iterable, Mapping
from io import BytesIO
from pathlib import Path
from typing import IO

from stackd.base.errors import StackdError
from stackd.spec.files import PackedFile

ROOT = "root"
"""Name of the top-level file or directory, both in the archive and after extraction."""

_FILE_MODE, _EXECUTABLE_MODE, _DIRECTORY_MODE = 0o644, 0o755, 0o755


def pack(files: Iterable[PackedFile], into: IO[bytes], headers: Mapping[str, str] | None = None) -> None:
    """Write `files`, which must be sorted by path, as a reproducible tar archive under a top-level directory named `root`. A
    single file with an empty path is stored as a file named `root` instead. `headers` describe the whole archive.
    """
    written_directories: set[str] = set()
    with tarfile.open(fileobj=into, mode="w|", format=tarfile.PAX_FORMAT, pax_headers=headers) as archive:
        for file in files:
            name = f"{ROOT}/{file.path}" if file.path else ROOT
            for directory in _parent_directories(f"{name}/" if file.is_directory else name):
                if directory not in written_directories:
                    written_directories.add(directory)
                    archive.addfile(_tar_info(directory, tarfile.DIRTYPE, _DIRECTORY_MODE))
            if file.link:
                archive.addfile(_tar_info(name, tarfile.SYMTYPE, 0o777, link=file.link))
            elif not file.is_directory:
                mode = _EXECUTABLE_MODE if file.executable else _FILE_MODE
                archive.addfile(_tar_info(name, tarfile.REGTYPE, mode, size=len(file.data)), BytesIO(file.data))


def unpack(archive: Path, into: Path) -> None:
    """Extract `archive` to `into`/root. The directory `into` is created atomically, by a rename.

    Raises OSError, or StackdError("content.archive") if the archive is invalid.
    """
    staging = into.with_name(f"{into.name}.new")
    shutil.rmtree(staging, ignore_errors=True)
    staging.mkdir(mode=0o755, parents=True)
    try:
        with tarfile.open(archive, mode="r|") as entries:
            for entry in entries:
                _extract_entry(entries, entry, staging)
        staging.rename(into)
    except tarfile.TarError as error:
        raise StackdError("content.archive", f"content {archive.name[:12]} is not a valid tar archive: {error}") from error
    finally:
        shutil.rmtree(staging, ignore_errors=True)


def _extract_entry(entries: tarfile.TarFile, entry: tarfile.TarInfo, staging: Path) -> None:
    """Extract one tar entry. Its parent must already be a real directory, so nothing is written through a symlink."""
    parts = entry.name.split("/")
    target = staging.joinpath(*parts)
    if parts[0] != ROOT or {"", ".", ".."} & set(parts) or not _is_real_directory(target.parent):
        raise StackdError("content.archive", f"invalid path in archive: {entry.name[:200]!a}")
    if entry.isdir():
        target.mkdir()
    elif entry.issym():
        target.symlink_to(entry.linkname)
        return
    elif entry.isreg() and (data := entries.extractfile(entry)) is not None:
        with open(target, "xb") as file:
            shutil.copyfileobj(data, file)
    else:
        raise StackdError("content.archive", f"archive entry {entry.name[:200]!a} is not a file, directory or symlink")
    target.chmod(entry.mode & 0o777)


def _is_real_directory(path: Path) -> bool:
    return path.is_dir() and not path.is_symlink()


def _parent_directories(name: str) -> list[str]:
    """Return the parent directories of a path, outermost first."""
    parts = name.split("/")[:-1]
    return ["/".join(parts[: number + 1]) for number in range(len(parts))]


def _tar_info(name: str, kind: bytes, mode: int, *, size: int = 0, link: str = "") -> tarfile.TarInfo:
    entry = tarfile.TarInfo(name)
    entry.type, entry.mode, entry.size, entry.linkname = kind, mode, size, link
    return entry
