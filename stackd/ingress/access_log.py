"""The ingress proxy's access log. HAProxy appends to it directly, and the daemon limits its size."""

from __future__ import annotations

import os
import shutil
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO

MAX_BYTES = 50 * 1024 * 1024


def open_access_log(path: Path) -> BinaryIO:
    """Open the access log for appending. Only its owner may read it, because it holds the addresses of clients."""
    return open(path, "ab", opener=_private)


def rotate_access_log(path: Path, max_bytes: int = MAX_BYTES) -> None:
    """Move the contents of a full access log to `PATH.1`. The file is copied and truncated, because HAProxy keeps it open."""
    with suppress(FileNotFoundError):
        if path.stat().st_size > max_bytes:
            try:
                with path.open("rb") as current, open(f"{path}.1", "wb", opener=_private) as older:
                    shutil.copyfileobj(current, older)
            finally:
                os.truncate(path, 0)


def _private(path: str, flags: int) -> int:
    return os.open(path, flags, 0o600)
