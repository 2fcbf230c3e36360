"""Reads the files that are named on the command line, up to a limit."""

from __future__ import annotations

from pathlib import Path
from typing import IO

from stackd.base.errors import Refused

MAX_INPUT_BYTES = 16 * 1024 * 1024
"""Default limit. It is far above the size of any key, certificate or settings file that stackd accepts."""


def read_limited(file: IO[bytes], name: object, limit: int = MAX_INPUT_BYTES) -> bytes:
    """Read an open file. Raises Refused("object.size") as soon as it exceeds the limit, also for a pipe without an end."""
    data = file.read(limit + 1)
    if len(data) > limit:
        raise Refused("object.size", f"cannot read {name}: it is larger than the limit of {limit} bytes")
    return data


def read_path(path: str | Path, limit: int = MAX_INPUT_BYTES) -> bytes:
    """Read a file up to a limit. Raises OSError or Refused."""
    with open(path, "rb") as file:
        return read_limited(file, path, limit)
