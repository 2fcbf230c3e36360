"""Tells from the times of files whether anything in a volume or host folder was written since a baseline (design/releases).

It needs no listing from before, so a baseline costs one tick of the clock. A file counts by its ctime, which no program can put
back. A folder counts by its mtime, which shows added, removed and renamed entries, and not the `chmod` of an entry point.
"""

from __future__ import annotations

import asyncio
import hashlib
import os
import stat
import time
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from itertools import islice

from stackd.agent.executor.base import VolumeBackend
from stackd.agent.executor.host_folders import filesystem_types, is_shared, mount_point_of
from stackd.agent.executor.monitor.identity import boot_id
from stackd.base.time import SECOND, Instant
from stackd.engine.state.values.write_checks import DataBaseline, WatchedData, WriteVerdict
from stackd.engine.state.volumes.persistent_volumes import is_folder
from stackd.spec.volumes.mount_targets import is_database_file
from stackd.util.threads import run_detached

ENTRIES_MAX = 500_000
WALK_SECONDS = 20.0
"""Limits of one check, during which the service is down. A second is enough for about 100,000 cached entries."""

HASHED_BYTES_MAX = 64 * 1024**2
HASHED_ENTRIES_MAX = 5000
"""Limits of the data whose content is compared, which each release has to read."""

SEARCHED_ENTRIES = 200
"""Number of a folder's topmost entries among which a SQLite file is looked for."""

CLOCK_TOLERANCE_NS = 100_000
"""Error in reading the boot time. Gradual corrections of the clock don't change that time."""

_CLOCK_REALTIME_COARSE = 5
_SQLITE_HEADER = b"SQLite format 3\0"

_TIMED_FILESYSTEMS = frozenset({"btrfs", "ext2", "ext3", "ext4", "f2fs", "xfs"})
"""Types that also change a file's times at the first write through a new memory mapping."""

_HASHED_FILESYSTEMS = frozenset({"overlay", "tmpfs"})
"""Local types that may not, so that the content must be compared too."""

_Entry = tuple[str, os.stat_result]


class _Doubt(Exception):
    def __init__(self, verdict: WriteVerdict) -> None:
        self.verdict = verdict


async def take_baseline(volumes: VolumeBackend, watched: WatchedData) -> DataBaseline | None:
    """Implement `VolumeBackend.take_baseline` for files on this host."""
    paths = await _locate(volumes, watched.names)
    return await asyncio.wrap_future(run_detached(partial(read_baseline, watched, paths), "data baseline"))


async def find_writes(volumes: VolumeBackend, baseline: DataBaseline) -> WriteVerdict:
    """Implement `VolumeBackend.find_writes` for files on this host."""
    paths = await _locate(volumes, baseline.names)
    return await asyncio.wrap_future(run_detached(partial(compare_with_baseline, baseline, paths), "write check"))


async def _locate(volumes: VolumeBackend, names: Iterable[str]) -> list[str]:
    paths = []
    for name in names:
        path = name if is_folder(name) else await volumes.volume_folder(name)
        if path is None:
            raise FileNotFoundError(f"volume {name} doesn't exist")
        paths.append(str(path))
    return paths


def read_baseline(watched: WatchedData, paths: Sequence[str]) -> DataBaseline | None:
    """Return the baseline of the data at `paths`, or None if it has no database. It blocks, and raises OSError."""
    offset = _clock_offset_ns()
    stopped_at = time.time_ns()
    try:
        roots = [_resolve(path) for path in paths]
        if not (watched.has_database or any(_has_sqlite_file(root) for root, _ in roots)):
            return None
        fingerprints = tuple(_fingerprint(root, kind) for root, kind in roots)
        since = _next_tick(stopped_at)
    except _Doubt as doubt:
        return DataBaseline(names=watched.names, doubt=doubt.verdict) if watched.has_database else None
    return DataBaseline(names=watched.names, since=since, fingerprints=fingerprints, boot=boot_id(), clock_offset_ns=offset)


def compare_with_baseline(baseline: DataBaseline, paths: Sequence[str]) -> WriteVerdict:
    """Say whether the data at `paths` is as it was at the baseline. It blocks, and raises OSError."""
    if baseline.boot != boot_id() or abs(baseline.clock_offset_ns - _clock_offset_ns()) > CLOCK_TOLERANCE_NS:
        return WriteVerdict.CLOCK
    try:
        roots = [_resolve(path) for path in paths]
        if tuple(_fingerprint(root, kind) for root, kind in roots) != baseline.fingerprints:
            return WriteVerdict.CHANGED
        return _compare_times((entry for root, _ in roots for entry in _walk(root)), baseline.since)
    except _Doubt as doubt:
        return doubt.verdict


def _compare_times(entries: Iterable[_Entry], since: Instant) -> WriteVerdict:
    deadline = time.monotonic() + WALK_SECONDS
    has_fine_times = False
    for count, (_, status) in enumerate(entries):
        if count >= ENTRIES_MAX or time.monotonic() > deadline:
            return WriteVerdict.TOO_LARGE
        if stat.S_ISDIR(status.st_mode):
            if status.st_mtime_ns >= since:
                return WriteVerdict.CHANGED
        elif status.st_ctime_ns >= since:
            return WriteVerdict.CHANGED
        elif status.st_ctime_ns % SECOND == 0:
            return WriteVerdict.FILESYSTEM
        has_fine_times = has_fine_times or status.st_ctime_ns % SECOND != 0
    return WriteVerdict.UNTOUCHED if has_fine_times else WriteVerdict.FILESYSTEM


def _resolve(path: str) -> tuple[str, str]:
    """Return a path without links, and the type of its file system."""
    filesystems = filesystem_types()
    if is_shared(path, filesystems):
        raise _Doubt(WriteVerdict.FILESYSTEM)  # without touching a file server, which may hang
    root = os.path.realpath(path)
    kind = filesystems.get(mount_point_of(root, filesystems), "")
    has_inner_mount = any(mount_point.startswith(f"{root}/") for mount_point in filesystems)
    if has_inner_mount or kind not in _TIMED_FILESYSTEMS | _HASHED_FILESYSTEMS:
        raise _Doubt(WriteVerdict.FILESYSTEM)
    return root, kind


def _fingerprint(root: str, kind: str) -> str:
    """Identify a folder, because a restore puts one with older times in its place. Add its content if times aren't enough."""
    status = os.lstat(root)
    identity = f"{status.st_dev}:{status.st_ino}"
    if kind in _TIMED_FILESYSTEMS:
        return identity
    entries = list(islice(_walk(root), HASHED_ENTRIES_MAX + 1))
    files = sorted((path, status.st_size) for path, status in entries if stat.S_ISREG(status.st_mode))
    if len(entries) > HASHED_ENTRIES_MAX or sum(size for _, size in files) > HASHED_BYTES_MAX:
        raise _Doubt(WriteVerdict.TOO_LARGE)
    digest = hashlib.sha256()
    for path, size in files:
        digest.update(_read(path, size))
    return f"{identity}:{digest.hexdigest()}"


def _has_sqlite_file(root: str) -> bool:
    files = (path for path, status in islice(_walk(root), SEARCHED_ENTRIES) if stat.S_ISREG(status.st_mode))
    return any(is_database_file(path) and _read(path, len(_SQLITE_HEADER)) == _SQLITE_HEADER for path in files)


def _walk(root: str) -> Iterator[_Entry]:
    """Yield a file or a folder with all its entries, level by level, without following links."""
    status = os.lstat(root)
    yield root, status
    folders = [root] if stat.S_ISDIR(status.st_mode) else []
    for folder in folders:
        with os.scandir(folder) as entries:
            for entry in entries:
                status = entry.stat(follow_symlinks=False)
                yield entry.path, status
                if stat.S_ISDIR(status.st_mode):
                    folders.append(entry.path)


def _read(path: str, size: int) -> bytes:
    file = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)  # another task may have replaced it
    try:
        return os.read(file, size)
    finally:
        os.close(file)


def _next_tick(moment_ns: int) -> Instant:
    """Wait until the kernel's coarse clock has passed a moment, and return its time.

    A write gets a time between the coarse and the exact one. So only this tells all earlier writes from all later ones.
    """
    while (coarse := time.clock_gettime_ns(_CLOCK_REALTIME_COARSE)) <= moment_ns:
        if moment_ns - coarse > SECOND:
            raise _Doubt(WriteVerdict.CLOCK)
        time.sleep(0.001)
    return Instant(coarse)


def _clock_offset_ns() -> int:
    """Return the time of the boot by the present clock. A pause between the two readings can only lower it."""
    return max(time.time_ns() - time.clock_gettime_ns(time.CLOCK_BOOTTIME) for _ in range(10))
