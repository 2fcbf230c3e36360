"""Decides which of a node's history files to delete. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

HOURS_KEPT = {1: 3 * 24, 10: 8 * 24, 60: 30 * 24}
"""The whole hours that are kept at each resolution, in minutes. Files are counted, so a wrong clock can't expire them all."""

RESOLUTIONS = tuple(HOURS_KEPT)

MAX_BYTES = 80 * 1024 * 1024
"""The most that all files may take. What the current hour adds is checked once it has ended."""

RECENT_HOURS = 12
"""The hours that keep their detail for longest if the files are too large."""

_BLOCK_BYTES = 4096


class HourFile(NamedTuple):
    """The file with one hour's frames at one resolution. `hour` counts from the epoch."""

    hour: int
    resolution: int


def files_to_delete(sizes: Mapping[HourFile, int], max_bytes: int) -> list[HourFile]:
    """Return the files that are too old, or don't fit in `max_bytes`. Old detail goes first, and then the oldest hours."""
    expired: list[HourFile] = []
    spare: list[HourFile] = []
    recent: list[HourFile] = []
    for resolution, hours in HOURS_KEPT.items():
        files = sorted(file for file in sizes if file.resolution == resolution)
        kept = files[-hours - 1 :]
        expired += files[: -hours - 1]
        spare += kept[:-RECENT_HOURS]
        recent += kept[-RECENT_HOURS:]
    on_disk = {file: -(-sizes[file] // _BLOCK_BYTES) * _BLOCK_BYTES for file in (*spare, *sorted(recent))}
    excess = sum(on_disk.values()) - max_bytes
    for file, size in on_disk.items():
        if excess <= 0:
            break
        expired.append(file)
        excess -= size
    return expired
