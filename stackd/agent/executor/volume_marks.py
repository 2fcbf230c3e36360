"""Reads and writes the mark that identifies a volume's data. It lies beside the directory that tasks see.

VOLUME/_data              the volume's files
VOLUME/stackd-identity    the mark, as JSON
VOLUME/stackd-writers     the images that have last written to the files, as JSON
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path

import msgspec

from stackd.base.numbers import INT64_MAX
from stackd.base.time import Instant
from stackd.engine.state.values.data_identity import DataIdentity, DiskState, FoundCopy, LastWriters
from stackd.util.files import write_atomic

_MARK = "stackd-identity"
_WRITERS = "stackd-writers"

_DATED_ENTRIES = 200
"""Maximum number of files whose modification times are read to tell the age of a copy."""


def has_mark(folder: Path) -> bool:
    return os.path.exists(folder.with_name(_MARK))


def write_mark(folder: Path, mark: DataIdentity) -> None:
    """Mark the volume whose files are in `folder`, durably. Raises OSError."""
    write_atomic(folder.with_name(_MARK), msgspec.json.encode(mark), mode=0o644, durable=True)


def write_writers(folder: Path, writers: LastWriters) -> None:
    """Record durably which images have last written to the volume whose files are in `folder`. Raises OSError."""
    write_atomic(folder.with_name(_WRITERS), msgspec.json.encode(writers), mode=0o644, durable=True)


def inspect_folder(name: str, folder: Path) -> FoundCopy:
    """Describe the volume whose files should be in `folder`. A damaged mark counts as none. Raises OSError."""
    if not folder.is_dir():
        return FoundCopy(name=name, state=DiskState.ABSENT)
    mark = None
    with suppress(FileNotFoundError, msgspec.DecodeError):
        found = msgspec.json.decode(folder.with_name(_MARK).read_bytes(), type=DataIdentity)
        mark = found if 0 <= found.generation <= INT64_MAX and 0 <= found.backups <= INT64_MAX else None
    times = list(islice(_modification_times(folder), _DATED_ENTRIES))
    written_at = Instant(max(0, min(max(times, default=0), time.time_ns())))  # a task can set any time
    state = DiskState.FILLED if times else DiskState.EMPTY
    return FoundCopy(name=name, state=state, mark=mark, written_at=written_at, writers=_read_writers(folder))


def _read_writers(folder: Path) -> LastWriters | None:
    try:
        writers = msgspec.json.decode(folder.with_name(_WRITERS).read_bytes(), type=LastWriters)
    except FileNotFoundError, msgspec.DecodeError:
        return None
    return writers if 0 <= writers.at < INT64_MAX else None


def _modification_times(folder: Path) -> Iterator[int]:
    """Yield the modification times of a tree's entries, level by level, without following symlinks."""
    folders = [str(folder)]
    for one in folders:
        with suppress(OSError), os.scandir(one) as entries:  # tasks may delete files meanwhile
            for entry in entries:
                yield entry.stat(follow_symlinks=False).st_mtime_ns
                if entry.is_dir(follow_symlinks=False):
                    folders.append(entry.path)
