"""Tasks that an earlier life of this data directory has left behind, when the directory was removed or replaced under them.

Their monitors stand in directories that are there no more, so nobody can ask them anything, and on ports that others want. The
path is ours, and so are they: whoever runs this holds its lock.
"""

from __future__ import annotations

import contextlib
import os
import signal
from pathlib import Path

_GONE = " (deleted)"


def end_ghosts(tasks: Path) -> int:
    """Have every task end whose directory in `tasks` was removed while it ran, each as its plan says. Returns how many."""
    found = 0
    for entry in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):  # it has ended meanwhile, or is another user's
            process = os.pidfd_open(int(entry.name))
            try:
                if _is_ghost(entry, tasks):
                    signal.pidfd_send_signal(process, signal.SIGTERM)
                    found += 1
            finally:
                os.close(process)
    return found


def _is_ghost(process: Path, tasks: Path) -> bool:
    """Whether it is a monitor that stands where nothing is any more. In a container the same path is another place."""
    place = os.readlink(process / "cwd")
    if not (place.startswith(f"{tasks}/") and place.endswith(_GONE)):
        return False
    words = (process / "cmdline").read_bytes().split(b"\0")
    return os.fsencode(place.removesuffix(_GONE)) in words and os.path.samefile(process / "root", "/")
