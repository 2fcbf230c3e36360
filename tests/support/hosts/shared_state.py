"""Lists what all tests on this machine share. Concurrent tests may remove an entry at any moment."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

from stackd.agent.executor.network.proxy_namespace import OWNER_FILE, PROXIES_DIR


def command_lines() -> dict[int, bytes]:
    """Return the command line of every process, by PID. A glob of these files would fail if a process exits meanwhile."""
    found = {}
    for pid in filter(str.isdecimal, os.listdir("/proc")):
        with contextlib.suppress(OSError):
            found[int(pid)] = Path("/proc", pid, "cmdline").read_bytes()
    return found


def proxy_directories(owner: Path) -> list[Path]:
    """Return the runtime directories of the ingress proxies that the executor with the state directory `owner` has started."""
    found = []
    for directory in PROXIES_DIR.glob("*"):
        with contextlib.suppress(FileNotFoundError):
            if (directory / OWNER_FILE).read_text() == str(owner.resolve()):
                found.append(directory)
    return found
