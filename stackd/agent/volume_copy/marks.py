"""A node's durable notes on its copies into added volumes, one file each. A step is noted before it begins."""

from __future__ import annotations

import enum
import logging
from pathlib import Path

import msgspec

from stackd.base.ids import TaskId
from stackd.base.records import Record, decoder, encode
from stackd.util.files import sync_directory, write_atomic

log = logging.getLogger(__name__)

_SUFFIX = ".copy"


class Step(enum.IntEnum):
    """An interrupted copy is discarded while it is STAGING, and finished from CLEARING on."""

    SETTLED = 0
    STAGING = 1
    CLEARING = 2
    PLACING = 3


class CopyMark(Record):
    """The last copy of one folder of a replica into one mount. Its sets hold the stamps of files (`plan.stamp`)."""

    key: str
    replica: str = ""
    folder: str = ""
    storage: str = ""
    """The volume's name, or the host folder's path."""
    root: str = ""
    """The directory on the host that the task mounts."""
    workspace: str = ""
    """The directory on the same file system that has the staged files, and those that were moved aside."""
    step: Step = Step.SETTLED
    source: TaskId = TaskId("")
    """The task whose data it has taken, or "" before the first copy."""
    layer: str = ""
    taken: frozenset[bytes] = frozenset()
    """The files as the container had them."""
    placed: frozenset[bytes] = frozenset()
    """The files as the mount got them."""
    replaceable: frozenset[bytes] = frozenset()
    """The versions of databases that came from an image, or that only the start of a task has written."""
    leaving: tuple[bytes, ...] = ()
    """The paths that CLEARING moves to the directory `aside` of the workspace."""
    aside: str = ""
    databases: tuple[tuple[bytes, bool], ...] = ()
    """See `plan.Database`. A path needn't be UTF-8."""
    receiver: TaskId = TaskId("")
    """The task that is starting on the copy, until it serves or ends."""
    is_untouched: bool = True
    """Nobody had written to the databases when the receiver began."""
    has_served: bool = False


class CopyMarks:
    """The marks by key. Threads may use it, but only one for each key."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._marks: dict[str, CopyMark] = {}
        for path in directory.glob(f"*{_SUFFIX}"):
            try:
                self._marks[path.stem] = decoder(CopyMark).decode(path.read_bytes())
            except (OSError, msgspec.DecodeError) as error:  # the copy then counts as the user's, so nothing replaces it
                log.warning("skipping an unreadable mark of a copy: path=%s error=%s", path, error)

    def all(self) -> list[CopyMark]:
        return list(self._marks.values())

    def get(self, key: str) -> CopyMark | None:
        return self._marks.get(key)

    def put(self, mark: CopyMark) -> CopyMark:
        """Store a mark durably, and return it. Raises OSError."""
        self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        if mark.key not in self._marks:
            sync_directory(self._directory.parent)
        write_atomic(self._directory / f"{mark.key}{_SUFFIX}", encode(mark), mode=0o600, durable=True)
        self._marks[mark.key] = mark
        return mark

    def delete(self, key: str) -> None:
        """Forget a mark. Raises OSError."""
        (self._directory / f"{key}{_SUFFIX}").unlink(missing_ok=True)
        self._marks.pop(key, None)
