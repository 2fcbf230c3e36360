"""Atomic file replacement."""

from __future__ import annotations

import os
import sys
import threading
from pathlib import Path
from weakref import WeakValueDictionary

_WRITERS: WeakValueDictionary[Path, threading.Lock] = WeakValueDictionary()
"""A lock for each temporary file that is being written. A disk that hangs thus blocks only the writers of its own files."""
_WRITERS_LOCK = threading.Lock()


def write_atomic(path: Path, data: bytes, *, mode: int = 0o666, durable: bool = False, temporary: Path | None = None) -> None:
    """Replace `path` with `data`, so that readers see either the old or the new content. Raises OSError.

    The file is created with `mode`, minus the umask. With `durable`, the new content also survives a power failure once this
    returns. The data is first written to `temporary` (default: `<name>.new`), which must be in the same directory; an existing
    file of that name is deleted. Threads take turns, but processes that may write at the same time need their own `temporary`.
    """
    temporary = temporary or path.with_name(f"{path.name}.new")
    with _WRITERS_LOCK:
        lock = _WRITERS.setdefault(temporary, threading.Lock())
    with lock:
        _write_and_rename(temporary, path, data, mode=mode, durable=durable)
    if durable:
        sync_directory(path.parent)


def _write_and_rename(temporary: Path, path: Path, data: bytes, *, mode: int, durable: bool) -> None:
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


def sync_directory(path: Path) -> None:
    """Flush a directory's entries to disk, so that renames and deletions in it survive a power failure. Raises OSError."""
    if sys.platform == "win32":
        return  # it cannot open a directory
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
