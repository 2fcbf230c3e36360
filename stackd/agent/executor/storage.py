"""The interface through which a node frees and measures the disk space of its executor."""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable, Container, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Protocol

from stackd.base.ids import TaskId
from stackd.engine.state.values.disks import ConsumerKind, DiskConsumer

_BLOCK_BYTES = 512


class StorageBackend(Protocol):
    """All operations may be repeated, and raise StackdError or OSError."""

    async def remove_layer(self, task_id: TaskId, keep_log: Callable[[], Awaitable[None]]) -> None:
        """Delete what an ended task wrote outside its volumes, and let go of its image. Even anonymous volumes stay. If the log
        must go too, call `keep_log` first.
        """
        ...

    async def finish_removals(self, tasks: Container[TaskId]) -> None:
        """Delete what `remove_layer` has left of the tasks that are no longer among `tasks`."""
        ...

    async def consumers(self, services: Mapping[TaskId, str]) -> list[DiskConsumer]:
        """Measure the images, the volumes, and the layers of the given tasks under the names of their services. It is slow."""
        ...


def measure_directory(kind: ConsumerKind, path: Path, name: str = "") -> DiskConsumer:
    """Add up the space below `path` on its file system, without following links. What is unreadable counts as empty."""
    size, left = 0, [str(path)]
    while left:
        with suppress(OSError), os.scandir(directory := left.pop()) as entries:
            device = os.stat(directory).st_dev
            for entry in entries:
                with suppress(OSError):
                    stat, is_directory = entry.stat(follow_symlinks=False), entry.is_dir(follow_symlinks=False)
                    size += stat.st_blocks * _BLOCK_BYTES // (1 if is_directory else stat.st_nlink or 1)
                    if is_directory and stat.st_dev == device:
                        left.append(entry.path)
    return DiskConsumer(kind=kind, path=str(path), size_bytes=size, name=name)
