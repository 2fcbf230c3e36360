"""The reports of nodes about the files that tasks keep outside their volumes, in their writable layers (design/volumes)."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated

from stackd.base.levels import since
from stackd.base.records import Record
from stackd.base.time import DAY, Duration, Instant

KEEP_TIME = Duration(7 * DAY)
"""Time for which a node keeps an ended container that has such files."""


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

    @property
    def served_ns(self) -> int:
        """Return how long an ended container has served."""
        return self.ended_at - self.ready_at


def is_in_any(path: str, folders: Iterable[str]) -> bool:
    """Return True if `path` is one of the folders, or below one."""
    return any(f"{path}/".startswith(f"{folder.rstrip('/')}/") for folder in folders)
