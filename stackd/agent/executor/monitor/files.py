"""Small files in single system calls. What `open` makes lies in many pages, and a monitor would keep a copy of each."""

from __future__ import annotations

import errno
import os

_MOST_BYTES = 1 << 16


def read(path: str) -> str:
    """A file of the kernel's, or one as small. Raises OSError."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        return os.read(descriptor, _MOST_BYTES).decode()
    finally:
        os.close(descriptor)


def write(path: str, data: bytes) -> None:
    """Make a file, or replace what is in it. Raises OSError."""
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
    try:
        if os.write(descriptor, data) < len(data):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), path)
    finally:
        os.close(descriptor)
