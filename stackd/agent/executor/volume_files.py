"""The layout of a volume's directory. A helper process imports this module, so it must stay free of heavy imports.

VOLUME/_data              the volume's files
VOLUME/stackd-identity    the mark, as JSON
VOLUME/stackd-writers     the images that have last written to the files, as JSON
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path

DATA = "_data"
MARK = "stackd-identity"
WRITERS = "stackd-writers"

_DATED_ENTRIES = 200
"""Maximum number of files whose modification times are read to tell the age of a copy."""

type VolumeFiles = tuple[bytes, bytes, list[int]]
"""The contents of a volume's mark and writers, or b"", and the modification times of its topmost files."""


def read_volume_files(folder: Path) -> VolumeFiles | None:
    """Read what describes the volume whose files are in `folder`, or return None if it is absent. Raises OSError."""
    if not folder.is_dir():
        return None
    times = list(islice(_modification_times(folder), _DATED_ENTRIES))
    return _read(folder.with_name(MARK)), _read(folder.with_name(WRITERS)), times


def _read(file: Path) -> bytes:
    try:
        return file.read_bytes()
    except FileNotFoundError:
        return b""


def _modification_times(folder: Path) -> Iterator[int]:
    """Yield the modification times of a tree's entries, level by level, without following symlinks."""
    folders = [str(folder)]
    for one in folders:
        with suppress(OSError), os.scandir(one) as entries:  # tasks may delete files meanwhile
            for entry in entries:
                yield entry.stat(follow_symlinks=False).st_mtime_ns
                if entry.is_dir(follow_symlinks=False):
                    folders.append(entry.path)
