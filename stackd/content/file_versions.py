"""Identifies the files of a directory from git by their content, so that managers and nodes can compare two commits. Blocks."""

from __future__ import annotations

import hashlib
import os
from pathlib import Path
from typing import NamedTuple


class FileVersion(NamedTuple):
    digest: str
    is_executable: bool = False


def link_digest(target: str) -> str:
    return "link:" + hashlib.sha256(os.fsencode(target)).hexdigest()


def as_text(path: str) -> str:
    """Make a path fit for a message. A name in git need not be UTF-8."""
    return os.fsencode(path).decode(errors="replace")


def versions_in_directory(directory: Path) -> dict[str, FileVersion]:
    """Return the files and links of an unpacked archive, by path. Raises OSError."""
    versions = {}
    folders = [directory]
    for folder in folders:
        for path in folder.iterdir():
            name = str(path.relative_to(directory))
            if path.is_symlink():
                versions[name] = FileVersion(link_digest(os.readlink(path)))
            elif path.is_dir():
                folders.append(path)
            else:
                with open(path, "rb") as file:
                    digest = hashlib.file_digest(file, "sha256").hexdigest()
                versions[name] = FileVersion(digest, bool(path.stat().st_mode & 0o100))
    return versions
