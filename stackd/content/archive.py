"""A file or a folder as one content, and back. The same files give the same bytes, and so the same name.

The form is a tar archive with one entry `root`, and for a folder all that is in it below `root/`, in order. It has neither
times nor owners: files are root's on each node, and as old as their being there.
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
"""What the file or folder is called in the archive, and where it is unpacked."""

_FILE, _PROGRAM, _FOLDER = 0o644, 0o755, 0o755


def pack(files: Iterable[PackedFile], into: IO[bytes]) -> None:
    """Write these files, which come by path in order. A single one without a path is no folder but that file."""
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
    """Lay out the file or folder as `into`/root; `into` appears by one rename, or not at all. Raises OSError, and
    StackdError("content.archive") for what isn't such an archive."""
    draft = into.with_name(f"{into.name}.new")
    shutil.rmtree(draft, ignore_errors=True)
    draft.mkdir(mode=0o755, parents=True)
    try:
        with tarfile.open(archive, mode="r|") as entries:
            for entry in entries:
                _lay_out(entries, entry, draft)
        draft.rename(into)
    except tarfile.TarError as error:
        raise StackdError("content.archive", f"{archive.name[:12]} is no archive of files: {error}") from error
    finally:
        shutil.rmtree(draft, ignore_errors=True)


def _lay_out(entries: tarfile.TarFile, entry: tarfile.TarInfo, draft: Path) -> None:
    """One entry. Folders come before what is in them, so nothing is ever made through a link."""
    parts = entry.name.split("/")
    place = draft.joinpath(*parts)
    if parts[0] != ROOT or {"", ".", ".."} & set(parts) or not _is_folder(place.parent):
        raise StackdError("content.archive", f"an archive of files can't hold {entry.name[:200]!a}")
    if entry.isdir():
        place.mkdir()
    elif entry.issym():
        place.symlink_to(entry.linkname)
        return
    elif entry.isreg() and (data := entries.extractfile(entry)) is not None:
        with open(place, "xb") as file:
            shutil.copyfileobj(data, file)
    else:
        raise StackdError("content.archive", f"{entry.name[:200]!a} is neither file, folder nor link")
    place.chmod(entry.mode & 0o777)


def _is_folder(path: Path) -> bool:
    return path.is_dir() and not path.is_symlink()


def _above(name: str) -> list[str]:
    """The folders that a path lies in, outermost first."""
    parts = name.split("/")[:-1]
    return ["/".join(parts[: number + 1]) for number in range(len(parts))]


def _entry(name: str, kind: bytes, mode: int, *, size: int = 0, link: str = "") -> tarfile.TarInfo:
    entry = tarfile.TarInfo(name)
    entry.type, entry.mode, entry.size, entry.linkname = kind, mode, size, link
    return entry
