"""Watches a local directory that stacks are deployed from. It is read after file system events and also at a fixed interval.

This is the only module that uses watchdog. Events are only hints: after any event the directory is read again and compared, so
a lost, duplicated or misread event can delay a sync but never make it wrong. Symlink targets and referenced files outside the
directory are watched too. The watch recovers if the directory is deleted, replaced or created later.
"""

from __future__ import annotations

import asyncio
import logging
import os
import threading
import time
import warnings
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from watchdog.events import (
    DirCreatedEvent,
    DirDeletedEvent,
    DirMovedEvent,
    FileClosedEvent,
    FileCreatedEvent,
    FileDeletedEvent,
    FileModifiedEvent,
    FileMovedEvent,
    FileSystemEvent,
    FileSystemEventHandler,
)
from watchdog.observers import Observer
from watchdog.observers.api import ObservedWatch

from stackd.gitops.reader import StackReader
from stackd.gitops.settings.file import SETTINGS_FILE
from stackd.gitops.sources.copied_readings import CopiedReading, Listing, pack_reading
from stackd.gitops.sources.disks import Disks
from stackd.gitops.sources.missing_files import FileVersion, Reading
from stackd.gitops.trees.directory import RECENT_CHANGE_NS
from stackd.gitops.trees.directory_copy import RecordingTree
from stackd.spec.load_context import RecordingEnvironment
from stackd.util.shielding import shielded

_log = logging.getLogger(__name__)

DEBOUNCE_SECONDS = 0.05
"""Debounce time for file system events. Saving one file causes several events within a millisecond or two."""

MAX_WAIT_SECONDS = 0.5
"""Maximum debounce time, so that a directory that changes constantly is still read."""

SWEEP_SECONDS = 10.0
"""Polling interval that catches changes without an event (network file systems, inotify limits reached)."""

FORGET_SECONDS = 60.0
"""Time for which readings still say whether a file exists that no stack uses any more. It outlasts the grace period."""

MAX_EXTERNAL_WATCHES = 64
"""Maximum number of directories watched outside the GitOps directory, such as symlink targets. Each costs a thread; polling
covers the rest.
"""

_EVENTS: list[type[FileSystemEvent]] = [
    DirCreatedEvent,
    DirDeletedEvent,
    DirMovedEvent,
    FileClosedEvent,
    FileCreatedEvent,
    FileDeletedEvent,
    FileModifiedEvent,
    FileMovedEvent,
]
"""The file system events to watch. Open and read-only close events are excluded because polling itself causes them."""


Folders = dict[str, frozenset[str] | None]
"""Directories to watch, by real path, each with its relevant files (None means all)."""


class WatchedDirectory:
    """Implements `Directory` for a directory on this host. Call `close` when done, to stop the watcher threads.

    `environment` supplies the values for `${VAR}`. `key` keys the hash of the files that users see as the version, so that it
    cannot be used to guess secrets. `exclude` lists subdirectories to skip.
    """

    def __init__(
        self,
        root: Path,
        *,
        environment: Mapping[str, str],
        key: bytes,
        disks: Disks,
        exclude: tuple[Path, ...] = (),
        sweep_seconds: float = SWEEP_SECONDS,
    ) -> None:
        self._root = Path(os.path.abspath(root))
        self._tree = RecordingTree(self._root, exclude=exclude)
        self._environment = RecordingEnvironment(environment)
        self._reader = StackReader(self._environment, key=key)
        self._disks = disks
        self._sweep_seconds = sweep_seconds
        self._used_at: dict[str, float] = {}
        self._turn = asyncio.Lock()
        self._outside: Folders = {}
        self._hint = asyncio.Event()
        self._loop = asyncio.get_running_loop()
        self._watch = _DirectoryWatcher(self._root, exclude, self._hint_from_thread)

    async def read(self) -> Reading:
        return await self._in_turn(self._read)

    async def copy(self) -> CopiedReading:
        """Read the directory for another manager."""
        return await self._in_turn(self._copy)

    async def changed(self) -> None:
        """Wait until the watched directory may have changed and its file system events have paused briefly."""
        try:
            async with asyncio.timeout(self._sweep_seconds):
                await self._hint.wait()
        except TimeoutError:
            return
        deadline = self._loop.time() + MAX_WAIT_SECONDS
        while self._loop.time() < deadline:
            self._hint.clear()
            try:
                async with asyncio.timeout(DEBOUNCE_SECONDS):
                    await self._hint.wait()
            except TimeoutError:
                return

    async def close(self) -> None:
        await asyncio.to_thread(self._watch.close)

    async def _in_turn[T](self, read: Callable[[], T]) -> T:
        """Run one reading at a time. It keeps its turn if the caller gives up, so a disk that hangs takes only one thread."""
        await self._turn.acquire()
        reading = asyncio.ensure_future(asyncio.to_thread(read))
        reading.add_done_callback(lambda _: self._turn.release())
        return await shielded(reading)

    def _copy(self) -> CopiedReading:
        reading = self._read()
        tree, contents = self._tree.copy()
        variables = {name: self._environment.used.get(name) for name in self._environment}
        return pack_reading(Listing(tree, variables, dict(sorted(reading.files.items()))), contents)

    def _read(self) -> Reading:
        """Load the stacks in the watched directory. The inotify watches are updated first, so that a change during the read
        triggers an event.

        If reading finds new paths to watch, such as symlink targets, those were read before they were watched, so another read
        is scheduled.
        """
        self._watch.update(self._outside)
        began = time.time_ns()
        mounted = self._disks.mount_points()
        reading = self._reader.read(self._tree, self._root.name)
        self._tree.keep_only(self._reader.files_read())
        self._outside = self._find_outside()
        if self._watch.update(self._outside):
            self._hint_from_thread()
        inputs, files = self._reader.inputs(), {}
        read = {SETTINGS_FILE}.union(*inputs.values())
        for path in read | self._used_at.keys():
            with suppress(OSError, ValueError):
                found = os.stat(os.path.join(self._root, path))
                if path in read or found.st_ctime_ns < began - RECENT_CHANGE_NS:  # else it may have returned after the scan
                    files[path] = FileVersion(found.st_ino, found.st_mtime_ns)
        snapshot = reading.snapshot(reading.digest)
        self._disks.check(snapshot, read & files.keys(), mounted)
        now = time.monotonic()
        self._used_at = {path: at for path, at in self._used_at.items() if now - at < FORGET_SECONDS}
        self._used_at |= dict.fromkeys(read, now)
        return Reading(snapshot, inputs, files)

    def _find_outside(self) -> Folders:
        """Return the directories outside the GitOps directory that must be watched too, because they hold symlink targets or
        referenced files.
        """
        real_root = os.path.realpath(self._root)
        files: dict[str, set[str]] = {}
        for folder, path in self._reader.files_read():
            written = os.path.join(self._root, folder, path)
            for real_path in {
                os.path.realpath(written),
                os.path.join(os.path.realpath(os.path.dirname(written)), os.path.basename(path)),
            }:
                if os.path.commonpath((real_path, real_root)) != real_root:
                    files.setdefault(os.path.dirname(real_path), set()).add(real_path)
        outside: Folders = {folder: frozenset(names) for folder, names in files.items()}
        for folder in self._tree.linked_folders:
            if os.path.commonpath((folder, real_root)) != real_root:
                outside[folder] = None
        return outside

    def _hint_from_thread(self) -> None:
        try:
            self._loop.call_soon_threadsafe(self._hint.set)
        except RuntimeError:
            pass  # the event loop is closed, so nothing is waiting


@dataclass(frozen=True, slots=True)
class _ActiveWatch:
    """An active file system watch on a directory. `identity` (device, inode) detects a replaced directory, and `names` lists
    the relevant files.
    """

    watch: ObservedWatch
    identity: tuple[int, int]
    names: frozenset[str] | None


class _DirectoryWatcher:
    """Maintains the inotify watches on a directory of stack files and on the outside directories that it links or refers to.
    Only one reader thread may use it at a time.
    """

    def __init__(self, root: Path, exclude: tuple[Path, ...], changed: Callable[[], None]) -> None:
        self._root = os.fspath(root)
        self._exclude = tuple(os.path.realpath(path) for path in exclude)
        self._changed = changed
        self._scheduled: dict[str, _ActiveWatch] = {}
        self._observer = Observer()
        self._lock = threading.Lock()
        self._closed = False
        self._warned = False
        # A directory created during the walk is found twice, but still watched only once.
        warnings.filterwarnings("ignore", "Callback with id .* already exists", RuntimeWarning, r"watchdog\.")
        self._observer.start()

    def update(self, outside: Folders) -> bool:
        """Bring the file system watches up to date, and return True if a new directory is watched.

        Watches the directory of stack files recursively, its name in its parent directory (to notice a replacement), and the
        `outside` directories, which hold symlink targets and referenced files, non-recursively. All other watches are removed.
        """
        with self._lock:
            if self._closed:
                return False
            root = os.path.realpath(self._root)
            above = os.path.realpath(os.path.dirname(self._root))
            wanted: Folders = dict(sorted(outside.items())[:MAX_EXTERNAL_WATCHES])
            entry = frozenset({os.path.join(above, os.path.basename(self._root))})
            names = wanted.get(above, entry)
            wanted[above] = names if names is None else names | entry
            for folder in self._scheduled.keys() - wanted.keys() - {root}:
                self._unschedule(folder)
            made = [self._schedule(folder, names) for folder, names in wanted.items() if folder != root]
            return self._schedule(root, None, recursive=True) or any(made)

    def close(self) -> None:
        with self._lock:
            self._closed = True
            self._observer.stop()
            self._observer.join()

    def _schedule(self, folder: str, names: frozenset[str] | None, *, recursive: bool = False) -> bool:
        """Watch `folder` if it exists and is not watched yet. Return True if a watch was added."""
        try:
            found = os.stat(folder)
            identity = (found.st_dev, found.st_ino)
            known = self._scheduled.get(folder)
            if known is not None and (known.identity, known.names) == (identity, names):
                return False
            self._unschedule(folder)
            handler = _Handler(self._changed, self._tree_filter(folder) if recursive else _name_filter(names))
            watch = self._observer.schedule(handler, folder, recursive=recursive, event_filter=_EVENTS)
        except OSError as exc:
            self._unschedule(folder)
            self._warn(folder, exc)
            return False
        self._scheduled[folder] = _ActiveWatch(watch, identity, names)
        return True

    def _unschedule(self, folder: str) -> None:
        known = self._scheduled.pop(folder, None)
        if known is not None:
            self._observer.unschedule(known.watch)

    def _tree_filter(self, root: str) -> Callable[[str], bool]:
        """Return a filter that ignores events in excluded and hidden directories, such as `.git`.

        Hidden files are not ignored, because stacks read `.env`. Neither are names like `..data`, the symlink that tools swap
        to update a whole directory atomically.
        """

        def is_relevant(path: str) -> bool:
            folders = os.path.relpath(path, root).split(os.sep)[:-1]
            hidden = any(part.startswith(".") and not part.startswith("..") for part in folders)
            return not hidden and not any(path == top or path.startswith(top + os.sep) for top in self._exclude)

        return is_relevant

    def _warn(self, folder: str, exc: OSError) -> None:
        if not self._warned and not isinstance(exc, FileNotFoundError):
            self._warned = True
            _log.warning("cannot watch %s (%s): polling it every %g s instead", folder, exc, SWEEP_SECONDS)


def _name_filter(names: frozenset[str] | None) -> Callable[[str], bool]:
    if names is None:
        return lambda path: True
    return names.__contains__


class _Handler(FileSystemEventHandler):
    """A watchdog event handler that calls `changed` when a relevant path changes."""

    def __init__(self, changed: Callable[[], None], is_relevant: Callable[[str], bool]) -> None:
        self._changed = changed
        self._is_relevant = is_relevant

    def on_any_event(self, event: FileSystemEvent) -> None:
        if any(path and self._is_relevant(os.fsdecode(path)) for path in (event.src_path, event.dest_path)):
            self._changed()
