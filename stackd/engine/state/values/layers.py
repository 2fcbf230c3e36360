"""The reports of nodes about the files that tasks keep outside their volumes, in their writable layers (design/volumes)."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Annotated

from msgspec.structs import replace

from stackd.base.ids import TaskId
from stackd.base.levels import since
from stackd.base.records import Record
from stackd.base.time import DAY, Duration, Instant

KEEP_TIME = Duration(7 * DAY)
"""Time for which a node keeps an ended container that has such files."""

NAMES_DATABASES_LEVEL = 14
"""The feature level from which the cluster stores the names of databases, and whether a container has other files."""


class DataFolder(Record):
    """A folder of a container that seems to hold data. Of its files' names, only a database's leaves the node."""

    path: str
    has_database: bool = False
    has_program: bool = False
    """The image has code there, which a volume would hide from later releases."""
    is_copied: bool = False
    """A user or the next task has copied it out of the ended container, when it had a place to go."""
    has_uploads: Annotated[bool, since(13)] = False
    database: Annotated[str, since(14)] = ""
    """The path of its database's file or directory, or "" if the node hasn't named one."""
    other_databases: Annotated[tuple[str, ...], since(14)] = ()

    @property
    def databases(self) -> tuple[str, ...]:
        """Return the paths of all databases that the node has named."""
        return (self.database, *self.other_databases) if self.database else ()

    def with_databases(self, paths: Sequence[str]) -> DataFolder:
        """Return the folder with just these databases."""
        return replace(self, has_database=bool(paths), database=paths[0] if paths else "", other_databases=tuple(paths[1:]))


class LayerReport(Record):
    """The data in one container's writable layer. `stackd cp` takes its `name`. The last two times are the node's."""

    name: str
    stack: str
    service: str
    owner: Instant
    """The creation time of its stack, or of a service without one. A later stack of the same name has another."""
    ready_at: Instant
    ended_at: Instant = Instant(0)
    folders: tuple[DataFolder, ...] = ()
    task_id: Annotated[TaskId, since(14)] = TaskId("")
    """The last task that has had the container."""

    @property
    def served_ns(self) -> int:
        """Return how long an ended container has served."""
        return self.ended_at - self.ready_at


def is_in_any(path: str, folders: Iterable[str]) -> bool:
    """Return True if `path` is one of the folders, or below one."""
    return any(f"{path}/".startswith(f"{folder.rstrip('/')}/") for folder in folders)


def without_disposable(folders: Iterable[DataFolder], disposable: Sequence[str]) -> tuple[DataFolder, ...]:
    """Return what is left of a finding if some paths may be lost. A database's path excuses nothing else in its folder."""
    left = []
    for folder in folders:
        if is_in_any(folder.path, disposable):
            continue
        databases = [path for path in folder.databases if not is_in_any(path, disposable)]
        if not folder.databases:
            left.append(folder)
        elif databases or folder.has_uploads:
            left.append(folder.with_databases(databases))
    return tuple(left)
