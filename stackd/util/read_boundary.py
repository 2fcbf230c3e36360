"""Keeps the stack files that one process reads, and all that they refer to, inside a folder. Only `stackd mcp` sets one."""

from __future__ import annotations

import os
from pathlib import Path

_folder: Path | None = None


class OutsideBoundary(BaseException):
    """Raised for a path outside the folder. It is no Exception, because readers carry on without a file that they can't read,
    and would then describe another stack than the real one.
    """

    def __init__(self, path: str) -> None:
        super().__init__(path)
        self.path = path


def confine_reads(folder: Path) -> None:
    """Set the boundary for the rest of this process."""
    global _folder
    _folder = Path(os.path.realpath(folder))


def is_readable(path: str | Path) -> bool:
    """Return False if a path, or a symbolic link in it, leads out of the boundary."""
    return _folder is None or Path(os.path.realpath(path)).is_relative_to(_folder)


def check_readable(path: str | Path) -> None:
    """Raise OutsideBoundary unless `is_readable`, whether or not the file exists."""
    if not is_readable(path):
        raise OutsideBoundary(os.path.relpath(path))
