"""Atomic file replacement."""

from __future__ import annotations

import os
import sys
from pathlib import Path


def write_atomic(path: Path, data: bytes, *, mode: int = 0o666, durable: bool = False, temporary: Path | None = None) -> None:
    """Replace `path` with `data`, so that readers see either the old or the new content. Raises OSError.

    The file is created with `mode`, minus the umask. With `durable`, the new content also survives a power failure once this
    returns. Only one writer may replace a given path at a time. The data is first written to `temporary` (default:
    `<name>.new`), which must be in the same directory; an existing file of that name is deleted.
    """
    temporary = temporary or path.with_name(f"{path.name}.new")
    temporary.unlink(missing_ok=True)  # a leftover from a crash may have a wider mode, or be a symlink
    try:
        with open(temporary, "xb", opener=lambda name, flags: os.open(name, flags, mode)) as file:
            file.write(data)
            if durable:
                file.flush()
                os.fsync(file.fileno())
        temporary.replace(path)
    except OSError:
        temporary.unlink(missing_ok=True)
        raise
    if durable:
        sync_directory(path.parent)


def sync_directory(path: Path) -> None:
    """Flush a directory's entries to disk, so that renames and deletions in it survive a power failure. Raises OSError."""
    if sys.platform == "win32":
        return  # it cannot open a directory
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
