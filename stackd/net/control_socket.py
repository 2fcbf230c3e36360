"""Where our own programs (monitors, relays, the keeper of names) take requests: the socket `control` in their directory."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path

CONTROL = "control"


@contextlib.contextmanager
def control_address(directory: Path) -> Iterator[str]:
    """An address of that socket, good within the block. Its path won't do: an address has 107 bytes at most. Raises OSError."""
    descriptor = os.open(directory, os.O_PATH)
    try:
        yield f"/proc/self/fd/{descriptor}/{CONTROL}"
    finally:
        os.close(descriptor)
