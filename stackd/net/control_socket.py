"""The Unix socket `control`, on which stackd's helper processes (task monitors, port relays, the fallback DNS server) accept
requests, each in its own directory.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path

CONTROL = "control"


@contextlib.contextmanager
def control_address(directory: Path) -> Iterator[str]:
    """Yield a short address for the control socket in `directory`, valid within the block. Raises OSError.

    The real path may exceed the 107-byte limit of Unix socket addresses.
    """
    descriptor = os.open(directory, os.O_PATH)
    try:
        yield f"/proc/self/fd/{descriptor}/{CONTROL}"
    finally:
        os.close(descriptor)
