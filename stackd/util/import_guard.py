"""Turns imports off before a process sees a container's files, from which Python would otherwise load code with its rights."""

from __future__ import annotations

import sys


def forbid_imports() -> None:
    """Load what the standard library imports on first use, and make the import of any further module fail."""
    import array  # noqa: F401 - socket.send_fds and socket.recv_fds need it

    sys.meta_path.clear()
