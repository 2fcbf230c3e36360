"""The named pipe from HAProxy to the daemon.

HAProxy holds it open, so its contents survive a restart of the daemon. When it is full, HAProxy drops lines and counts them.
So the proxy never waits, and uses no disk while nobody looks after the size.
"""

from __future__ import annotations

import fcntl
import os
from contextlib import suppress
from io import FileIO
from pathlib import Path

PIPE_BYTES = 1024 * 1024
"""Room for about 2,500 lines. It is the most that Linux allows by default."""


_NAME = "requests.pipe"


def open_pipe(folder: Path) -> FileIO:
    """Open the pipe in the proxy's folder for both directions, so that neither side notices when the other has gone."""
    path = folder / _NAME
    with suppress(FileExistsError):
        os.mkfifo(path, 0o600)
    pipe = FileIO(os.open(path, os.O_RDWR | os.O_NONBLOCK), "r+")
    with suppress(PermissionError):  # a smaller pipe only drops lines sooner, which is reported
        fcntl.fcntl(pipe, fcntl.F_SETPIPE_SZ, PIPE_BYTES)
    return pipe


def is_current(pipe: FileIO, folder: Path) -> bool:
    """Return False if the folder has lost this pipe, so that the next HAProxy would write into another."""
    try:
        return os.path.samestat(os.fstat(pipe.fileno()), (folder / _NAME).stat())
    except FileNotFoundError:
        return False
