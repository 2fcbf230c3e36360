"""Stops tasks that kept running when the daemon's data directory was deleted or replaced.

The processes that supervise them can no longer be reached, because the control sockets are gone, but they still hold ports.
Stopping them is safe because the caller holds the lock on the same data directory path.
"""

from __future__ import annotations

import contextlib
import os
import signal
from pathlib import Path

from stackd.util.syscalls import pidfd_open, pidfd_send_signal

_DELETED_SUFFIX = " (deleted)"


def stop_orphans(tasks: Path) -> int:
    """Stop each task whose state directory under `tasks` was deleted, by sending SIGTERM to the process that supervises it.
    Return the count.
    """
    found = 0
    for entry in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):  # the process exited or belongs to another user
            process = pidfd_open(int(entry.name))
            try:
                if _is_orphaned_monitor(entry, tasks):
                    pidfd_send_signal(process, signal.SIGTERM)
                    found += 1
            finally:
                os.close(process)
    return found


def _is_orphaned_monitor(process: Path, tasks: Path) -> bool:
    """Return True if `process` supervises a stackd task whose state directory under `tasks` was deleted. Processes in other
    containers don't count.
    """
    cwd = os.readlink(process / "cwd")
    if not (cwd.startswith(f"{tasks}/") and cwd.endswith(_DELETED_SUFFIX)):
        return False
    argv = (process / "cmdline").read_bytes().split(b"\0")
    return os.fsencode(cwd.removesuffix(_DELETED_SUFFIX)) in argv and os.path.samefile(process / "root", "/")
