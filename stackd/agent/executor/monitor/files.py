"""Unbuffered I/O for small files. The built-in `open` would dirty many copy-on-write pages in the supervising process that is
forked for every task.
"""

from __future__ import annotations

import errno
import os

_MOST_BYTES = 1 << 16


def read(path: str) -> str:
    """Read a small file, such as one in /proc, with a single read(2). Raises OSError."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        return os.read(descriptor, _MOST_BYTES).decode()
    finally:
        os.close(descriptor)


def write(path: str, data: bytes) -> None:
    """Create or overwrite a file with a single write(2). Raises OSError."""
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
    try:
        if os.write(descriptor, data) < len(data):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), path)
    finally:
        os.close(descriptor)


def oom_kills(path: str) -> int:
    """Return the `oom_kill` count from a memory cgroup's file or /proc/vmstat, or 0 if the file doesn't exist."""
    try:
        with open(path, "rb", buffering=0) as file:  # one read(2) returns only the first page of /proc/vmstat
            text = b"\n" + file.readall()
    except OSError:  # ENODEV while the cgroup is being removed
        return 0
    _, _, rest = text.partition(b"\noom_kill ")
    return int(rest.partition(b"\n")[0] or 0)
