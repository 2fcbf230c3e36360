"""Reads and writes the mark that identifies a volume's data. It lies beside the directory that tasks see (`volume_files`)."""

from __future__ import annotations

import os
import time
from contextlib import suppress
from pathlib import Path

import msgspec

from stackd.agent.executor.volume_files import MARK, WRITERS, VolumeFiles, read_volume_files
from stackd.base.numbers import INT64_MAX
from stackd.base.time import Instant
from stackd.engine.state.values.data_identity import DataIdentity, DiskState, FoundCopy, LastWriters
from stackd.util.files import write_atomic


def has_mark(folder: Path) -> bool:
    return os.path.exists(folder.with_name(MARK))


def write_mark(folder: Path, mark: DataIdentity) -> None:
    """Mark the volume whose files are in `folder`, durably. Raises OSError."""
    write_atomic(folder.with_name(MARK), msgspec.json.encode(mark), mode=0o644, durable=True)


def write_writers(folder: Path, writers: LastWriters) -> None:
    """Record durably which images have last written to the volume whose files are in `folder`. Raises OSError."""
    write_atomic(folder.with_name(WRITERS), msgspec.json.encode(writers), mode=0o644, durable=True)


def inspect_folder(name: str, folder: Path) -> FoundCopy:
    """Describe the volume whose files should be in `folder`. Raises OSError."""
    return describe_volume(name, read_volume_files(folder))


def describe_volume(name: str, files: VolumeFiles | None) -> FoundCopy:
    """Describe a volume by what was read from its directory. A damaged mark counts as none."""
    if files is None:
        return FoundCopy(name=name, state=DiskState.ABSENT)
    mark_json, writers_json, times = files
    mark = None
    with suppress(msgspec.DecodeError):
        found = msgspec.json.decode(mark_json, type=DataIdentity)
        mark = found if 0 <= found.generation <= INT64_MAX and 0 <= found.backups <= INT64_MAX else None
    written_at = Instant(max(0, min(max(times, default=0), time.time_ns())))  # a task can set any time
    state = DiskState.FILLED if times else DiskState.EMPTY
    return FoundCopy(name=name, state=state, mark=mark, written_at=written_at, writers=_parse_writers(writers_json))


def _parse_writers(data: bytes) -> LastWriters | None:
    try:
        writers = msgspec.json.decode(data, type=LastWriters)
    except msgspec.DecodeError:
        return None
    return writers if 0 <= writers.at < INT64_MAX else None
