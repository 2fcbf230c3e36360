"""Deletes the files that would keep a stopped container's program from starting again.

Only the writable layer is changed, so no volume is touched. A file of the image that a deleted one has covered shows again, as
in a new container, and overlayfs's marks of deleted files stay. Each name is opened relative to its folder, and no link is
followed.
"""

from __future__ import annotations

import os
import stat
import time
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import islice
from pathlib import PurePosixPath
from typing import NamedTuple

from stackd.agent.executor.storage import Layer

MAX_PID_FILE_BYTES = 64
MAX_DEPTH = 16

TEMPORARY_FOLDERS = ("/tmp", "/run")

_USUAL_NAMES = ("run", "pids", "pid", "tmp", "var")
"""The folders that are searched before their siblings, and even if their parent has too many entries to list."""


class Limits(NamedTuple):
    """The work that a search for PID files may do."""

    entries: int
    folder_entries: int
    seconds: float


QUICK = Limits(entries=10_000, folder_entries=1_000, seconds=5.0)
"""For an ordinary restart, which must not take longer with more data."""

THOROUGH = Limits(entries=2_000_000, folder_entries=1_000_000, seconds=30.0)
"""For a container that has failed to start again."""

_Folder = tuple[str, tuple[str, ...]]
"""A directory of the host, and the names that lead to a folder below it."""


def delete_pid_files(layer: Layer, limits: Limits = QUICK) -> None:
    """Delete a layer's small `*.pid` files, those in the usual places and near the top first. It blocks."""
    deadline = time.monotonic() + limits.seconds
    left = limits.entries
    roots = (*layer.temporary, *filter(None, [layer.home]), *(overlay.upper for overlay in layer.overlays))
    usual: deque[_Folder] = deque((root, ()) for root in roots)
    others: deque[_Folder] = deque()
    while (usual or others) and left > 0 and time.monotonic() < deadline:
        root, names = (usual or others).popleft()
        # A large folder gets only a share of what is left, so that several of them can't hide all others.
        share = min(limits.folder_entries, left // 4 + 1)
        with suppress(OSError), _opened(root, names) as folder:
            count, subfolders = _delete_pid_files_in(folder, share)
            left -= count + 1
            if len(names) < MAX_DEPTH:
                usual.extend((root, (*names, name)) for name in _USUAL_NAMES if name in subfolders or count == share)
                others.extend((root, (*names, name)) for name in subfolders if name not in _USUAL_NAMES)


def _delete_pid_files_in(folder: int, max_entries: int) -> tuple[int, list[str]]:
    """Return the number of entries that were read, and the subfolders among them."""
    with os.scandir(folder) as listing:
        entries = list(islice(listing, max_entries))
    for entry in entries:
        if entry.name.endswith(".pid"):
            with suppress(OSError):
                found = os.lstat(entry.name, dir_fd=folder)
                if stat.S_ISREG(found.st_mode) and found.st_size <= MAX_PID_FILE_BYTES:
                    os.unlink(entry.name, dir_fd=folder)
    return len(entries), [entry.name for entry in entries if entry.is_dir(follow_symlinks=False)]


def empty_temporary_folders(layer: Layer) -> None:
    """Delete the files that tasks have written below /tmp and /run. It blocks.

    Folders stay unless they are locks, because an entry point may create them at its first start only.
    """
    places: list[_Folder] = [(directory, ()) for directory in layer.temporary]
    for overlay in layer.overlays:
        inside = (path for path in map(PurePosixPath, TEMPORARY_FOLDERS) if path.is_relative_to(overlay.target))
        places.extend((overlay.upper, path.relative_to(overlay.target).parts) for path in inside)
    for root, names in places:
        with suppress(OSError), _opened(root, names) as folder:
            _empty(folder, depth=0)


def _empty(folder: int, depth: int) -> None:
    for name in os.listdir(folder):
        with suppress(OSError):
            mode = os.lstat(name, dir_fd=folder).st_mode
            if stat.S_ISDIR(mode):
                _empty_subfolder(folder, name, depth + 1)
            elif not stat.S_ISCHR(mode):  # that marks a deleted file of the image
                os.unlink(name, dir_fd=folder)


def _empty_subfolder(parent: int, name: str, depth: int) -> None:
    if depth > MAX_DEPTH:
        return
    folder = _open_in(parent, name)
    try:
        _empty(folder, depth)
    finally:
        os.close(folder)
    if name.endswith((".lock", "-lock", ".lck")):
        os.rmdir(name, dir_fd=parent)


@contextmanager
def _opened(root: str, names: Sequence[str]) -> Iterator[int]:
    folder = os.open(root, os.O_RDONLY | os.O_DIRECTORY)
    try:
        for name in names:
            parent, folder = folder, _open_in(folder, name)
            os.close(parent)
        yield folder
    finally:
        os.close(folder)


def _open_in(parent: int, name: str) -> int:
    return os.open(name, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=parent)
