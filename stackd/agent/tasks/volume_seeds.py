"""Fills a new volume with the files of the directory in git that it replaces (`./data:/data`). Each volume is seeded once.

VOLUME/_data            the volume's files
VOLUME/stackd-seed      the complete copy while it is moved into the volume, so that an interrupted move can continue
VOLUME/stackd-seeded    marks the volume as seeded, even if a task empties it later
"""

from __future__ import annotations

import os
import re
import shutil
from contextlib import suppress
from pathlib import Path

_NUMERIC_USER = re.compile(r"([0-9]{1,9})(?::([0-9]{1,9}))?")


def seed_volume(folder: Path, seed: Path | None, user: str, subpath: str = "") -> None:
    """Copy the directory `seed` into the volume directory `folder`, unless the volume has data or was seeded before, and create
    `subpath` in it. If the task's `user` is numeric, it owns the new files. Raises OSError.
    """
    found = _NUMERIC_USER.fullmatch(user)
    owner = (int(found[1]), int(found[2] or -1)) if found else (-1, -1)
    staged, marker = folder.with_name("stackd-seed"), folder.with_name("stackd-seeded")
    if not marker.exists():
        if not staged.exists() and not any(folder.iterdir()):
            os.chown(folder, *owner)
            if seed is not None:
                _stage(seed, staged, owner)
        if staged.exists():
            for entry in list(staged.iterdir()):
                entry.rename(folder / entry.name)
            staged.rename(marker)
        elif seed is not None:
            marker.mkdir()
    _make_subpath(folder, subpath, owner)


def _stage(seed: Path, staged: Path, owner: tuple[int, int]) -> None:
    partial = staged.with_suffix(".new")
    shutil.rmtree(partial, ignore_errors=True)
    shutil.copytree(seed, partial, symlinks=True, copy_function=_copy_durably)
    for parent, folders, files in os.walk(partial):
        for name in (*folders, *files):
            os.chown(os.path.join(parent, name), *owner, follow_symlinks=False)
    partial.rename(staged)


def _copy_durably(source: str, target: str) -> None:
    shutil.copy(source, target)
    with open(target, "rb") as file:
        os.fsync(file.fileno())


def _make_subpath(folder: Path, subpath: str, owner: tuple[int, int]) -> None:
    """Create the directories of `subpath` in a volume. Symlinks are not followed, because tasks can write to the volume."""
    parent = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    try:
        for name in (part for part in subpath.split("/") if part not in ("", ".", "..")):
            with suppress(FileExistsError):
                os.mkdir(name, dir_fd=parent)
                os.chown(name, *owner, dir_fd=parent, follow_symlinks=False)
            child = os.open(name, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=parent)
            os.close(parent)
            parent = child
    finally:
        os.close(parent)
