"""Reproducible tar archives of a file or directory. The same files always produce the same bytes and the same digest.

An archive has one top-level entry, `root`. A directory's contents follow under `root/`, in sorted order. Timestamps and owners
are not stored: on each node, the files belong to root and carry the time of extraction.
"""

from __future__ import annotations

import shutil
import tarfile
from collections.abc import Iterable
from io import BytesIO
from pathlib import Path
from typing import IO

from stackd.base.errors import StackdError
from stackd.spec.files import PackedFile

ROOT = "root"
"""Name of the top-level file or directory, both in the archive and after extraction."""

_FILE, _PROGRAM, _FOLDER = 0o644, 0o755, 0o755


def pack(files: Iterable[PackedFile], into: IO[bytes]) -> None:
    """Write `files`, which must be sorted by path, as a tar archive. A single file with an empty path becomes `root` itself."""
    known: set[str] = set()
    with tarfile.open(fileobj=into, mode="w|", format=tarfile.PAX_FORMAT) as archive:
        for file in files:
            name = f"{ROOT}/{file.path}" if file.path else ROOT
            for folder in _above(name):
                if folder not in known:
                    known.add(folder)
                    archive.addfile(_entry(folder, tarfile.DIRTYPE, _FOLDER))
            if file.link:
                archive.addfile(_entry(name, tarfile.SYMTYPE, 0o777, link=file.link))
            else:
                mode = _PROGRAM if file.executable else _FILE
                archive.addfile(_entry(name, tarfile.REGTYPE, mode, size=len(file.data)), BytesIO(file.data))


def unpack(archive: Path, into: Path) -> None:
    """Extract `archive` to `into`/root. The directory `into` is created atomically, by a rename.

    Raises OSError, or StackdError("content.archive") if the archive is invalid.
    """
    draft = into.with_name(f"{into.name}.new")
    shutil.rmtree(draft, ignore_errors=True)
    draft.mkdir(mode=0o755, parents=True)
    try:
        with tarfile.open(archive, mode="r|") as entries:
            for entry in entries:
                _lay_out(entries, entry, draft)
        draft.rename(into)
    except tarfile.TarError as error:
        raise StackdError("content.archive", f"content {archive.name[:12]} is not a valid tar archive: {error}") from error
    finally:
        shutil.rmtree(draft, ignore_errors=True)


def _lay_out(entries: tarfile.TarFile, entry: tarfile.TarInfo, draft: Path) -> None:
    """Extract one tar entry. Its parent must already be a real directory, so nothing is written through a symlink."""
    parts = entry.name.split("/")
    place = draft.joinpath(*parts)
    if parts[0] != ROOT or {"", ".", ".."} & set(parts) or not _is_folder(place.parent):
        raise StackdError("content.archive", f"invalid path in archive: {entry.name[:200]!a}")
    if entry.isdir():
        place.mkdir()
    elif entry.issym():
        place.symlink_to(entry.linkname)
        return
    elif entry.isreg() and (data := entries.extractfile(entry)) is not None:
        with open(place, "xb") as file:
            shutil.copyfileobj(data, file)
    else:
        raise StackdError("content.archive", f"archive entry {entry.name[:200]!a} is not a file, directory or symlink")
    place.chmod(entry.mode & 0o777)


def _is_folder(path: Path) -> bool:
    return path.is_dir() and not path.is_symlink()


def _above(name: str) -> list[str]:
    """Return the parent directories of a path, outermost first."""
    parts = name.split("/")[:-1]
    return ["/".join(parts[: number + 1]) for number in range(len(parts))]


def _entry(name: str, kind: bytes, mode: int, *, size: int = 0, link: str = "") -> tarfile.TarInfo:
    entry = tarfile.TarInfo(name)
    entry.type, entry.mode, entry.size, entry.linkname = kind, mode, size, link
    return entry
