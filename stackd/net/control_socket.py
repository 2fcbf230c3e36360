"""The Unix socket named `control` on which each of stackd's helper processes accepts requests, in its own directory. The
helpers include the supervisors of tasks, the userspace proxies for published ports and the standby DNS server.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path

CONTROL = "control"


@contextlib.contextmanager
def control_address(directory: Path) -> Iterator[str]:
    """Yield a short /proc/self/fd path to the Unix socket `control` in a helper process's `directory`, valid within the block.
    Raises OSError.

    The real path may exceed the 107-byte limit of Unix socket addresses.
    """
    descriptor = os.open(directory, os.O_PATH)
    try:
        yield f"/proc/self/fd/{descriptor}/{CONTROL}"
    finally:
        os.close(descriptor)
