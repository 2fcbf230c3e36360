"""The interface through which a node frees and measures the disk space of its executor."""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable, Container, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Protocol

from stackd.base.ids import TaskId
from stackd.base.records import Record
from stackd.base.time import Instant
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.values.disks import ConsumerKind, DiskConsumer
from stackd.spec.stack import TaskSpec

_BLOCK_BYTES = 512


class Overlay(Record):
    """The host's directories behind the path `target` of a task: the written files, and the image's layers from the top."""

    target: str
    upper: str
    lowers: tuple[str, ...]


class Layer(Record):
    """A task's writable layer. `place` is its container's ID, or the directory that has all of it.

    `overlays` is empty if this daemon can't read the files. The container can still be set aside and started again.
    """

    place: str
    overlays: tuple[Overlay, ...]
    foreign_since: Instant = Instant(0)
    """The start of a container that stackd has taken over."""
    volumes: tuple[str, ...] = ()
    """The volumes that can't be deleted while it is set aside."""
    temporary: tuple[str, ...] = ()
    """The host's directories outside `overlays` that the task sees as its /tmp or /run."""
    home: str = ""
    """The working directory of a plain process, which has no `overlays`. It belongs to the task, but isn't scanned."""


class StorageBackend(Protocol):
    """All operations may be repeated, and raise StackdError or OSError."""

    async def remove_layer(self, task_id: TaskId, keep_log: Callable[[], Awaitable[None]]) -> None:
        """Delete what an ended task wrote outside its volumes, and let go of its image. Even anonymous volumes stay. If the log
        must go too, call `keep_log` first. A layer that was set aside stays, even if the task has taken it over.
        """
        ...

    async def find_layer(self, spec: TaskSpec, status: TaskStatus) -> Layer | None:
        """Locate the writable layer of a task that runs or has ended. Return None if it has none, or no longer has one."""
        ...

    async def set_aside(self, layer: Layer, name: str) -> Layer:
        """Detach a layer from its ended task without copying it, and return where it is from now on.

        It keeps all that a restart needs: also its temporary files, its image and its unkept anonymous volumes. Only
        `remove_kept` deletes it, however many tasks take it over (`Controller.take_over`). The result outlasts a power cut. If
        the daemon is killed meanwhile, the next one calls this again with the same arguments, before it removes the task.
        """
        ...

    def restore_kept(self, layers: Sequence[Layer]) -> None:
        """Recall the layers that an earlier daemon has set aside."""
        ...

    async def remove_kept(self, layer: Layer) -> None:
        """Delete a layer that was set aside, and that no task has any more."""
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
