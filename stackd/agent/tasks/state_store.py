"""The agent's on-disk state: one small file per task, plus files for the lease, paused tasks and outgoing volumes.

A status is saved before it is reported, so a restarted agent never reports an earlier state or starts a task twice. Secrets are
never stored; specs only refer to them.

Files are replaced atomically but not synced, because they must survive an agent crash, not a host crash. A host crash also ends
the tasks, and `Controller.adopt` reports what is left. The lease file is overwritten in place, because it changes every few
seconds while fenced tasks run, and this works on a full disk.
"""

from __future__ import annotations

import logging
import os
from pathlib import Path
from typing import Protocol

import msgspec

from stackd.agent.tasks.lease import LeaseRecord
from stackd.api.agent.messages import Assignment
from stackd.base.ids import TaskId
from stackd.base.records import Record, decoder, encode
from stackd.base.time import Duration
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.values.data_identity import (
    ExpectedCopy,
)
from stackd.spec.stack import TaskSpec
from stackd.util.files import write_atomic

log = logging.getLogger(__name__)

_SUFFIX = ".task"
_DAMAGED = ".damaged"
_LEASE = "lease"
_PAUSED = "paused"
_LEAVING = "leaving"
_VOLUMES = "volumes"
_WRITE_TEST = "trial"

AMPLE_FREE_BYTES = 1024**2
"""Free disk space above which the node's health check skips its test write to the data directory."""

WRITE_TEST_BYTES = 4096
"""Size of the file that the node's health check writes to test a nearly full disk. It is one block on most file systems and
larger than most task files, so the next task status will fit too.
"""


class StoredTask(Record):
    """A task as the agent stores it. `status` is the agent's own, and `assignment.status` is the manager's last known
    status.
    """

    assignment: Assignment
    spec: TaskSpec
    status: TaskStatus


class TaskStateStore(Protocol):
    """Persistent storage for the agent's tasks, the deadline for tasks with `x-stackd.fence`, and the lists of paused tasks and
    of volumes moving to another node.
    """

    def load(self) -> tuple[StoredTask, ...]:
        """Return all saved tasks."""
        ...

    def save(self, task: StoredTask) -> None:
        """Save a task, replacing its previous state. Raises OSError."""
        ...

    def delete(self, task_id: TaskId) -> None:
        """Delete a task's state, if there is any."""
        ...

    def check(self) -> None:
        """Raise OSError if the store is not writable at the moment."""
        ...

    def load_lease(self) -> LeaseRecord | None:
        """Return the saved period for which the node may run tasks with `x-stackd.fence` without a manager, or None if it is
        missing or unreadable.
        """
        ...

    def save_lease(self, note: LeaseRecord) -> None:
        """Save the period for which the node may run tasks with `x-stackd.fence` without a manager, so that it survives an
        agent restart. Raises OSError.
        """
        ...

    def load_paused(self) -> tuple[TaskId, ...]:
        """Return the IDs of the tasks that are recorded as paused for a volume backup."""
        ...

    def save_paused(self, tasks: tuple[TaskId, ...]) -> None:
        """Replace the list of tasks that are paused for a volume backup. Raises OSError, but saving an empty list works even on
        a full disk.
        """
        ...

    def load_volumes(self) -> tuple[ExpectedCopy, ...]:
        """Return what the cluster last expected of this node's volumes."""
        ...

    def save_volumes(self, copies: tuple[ExpectedCopy, ...]) -> None:
        """Replace what the cluster expects of this node's volumes. Raises OSError."""
        ...

    def load_leaving(self) -> tuple[str, ...]:
        """Return the names of the volumes that are recorded as moving to another node."""
        ...

    def save_leaving(self, volumes: tuple[str, ...]) -> None:
        """Save the list of volumes that are moving to another node. Raises OSError, but an empty list works even on a full
        disk.
        """
        ...


class FileTaskStateStore:
    """A `TaskStateStore` in files. The daemon's lock on its data directory ensures that only one agent uses `directory`."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._decode = decoder(StoredTask).decode
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)

    def load(self) -> tuple[StoredTask, ...]:
        """Return all saved tasks, and rename unreadable files to `*.damaged`.

        The manager later sends such a task again, and the agent then looks for its container based on the manager's status.
        """
        tasks: list[StoredTask] = []
        for path in sorted(self._directory.glob(f"*{_SUFFIX}")):
            try:
                tasks.append(self._decode(path.read_bytes()))
            except (OSError, msgspec.DecodeError) as exc:
                log.warning("skipping an unreadable task file: path=%s error=%s", path, exc)
                path.replace(path.with_suffix(_DAMAGED))
        return tuple(tasks)

    def save(self, task: StoredTask) -> None:
        write_atomic(self._path(task.assignment.id), encode(task))

    def delete(self, task_id: TaskId) -> None:
        self._path(task_id).unlink(missing_ok=True)

    def check(self) -> None:
        """Raise OSError if task state can't be written. A test file is written only if the disk is nearly full or read-only,
        because this runs every few seconds and must let idle disks sleep.
        """
        disk = os.statvfs(self._directory)
        is_full = disk.f_bavail * disk.f_frsize < AMPLE_FREE_BYTES or (disk.f_files and not disk.f_favail)
        if not is_full and not disk.f_flag & os.ST_RDONLY:
            return
        path = self._directory / _WRITE_TEST
        try:
            path.write_bytes(bytes(WRITE_TEST_BYTES))
        finally:
            path.unlink(missing_ok=True)

    def load_lease(self) -> LeaseRecord | None:
        try:
            boot, since, duration = (self._directory / _LEASE).read_text("ascii").split()
            return LeaseRecord(boot, Duration(int(since)), Duration(int(duration)))
        except FileNotFoundError:
            return None
        except (OSError, ValueError) as exc:
            log.warning("failed to read the node's heartbeat lease file: error=%s", exc)
            return None

    def save_lease(self, note: LeaseRecord) -> None:
        line = f"{note.boot} {note.since:020d} {note.duration:020d}\n"  # fixed length, so it overwrites in place
        file = os.open(self._directory / _LEASE, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            os.pwrite(file, line.encode("ascii"), 0)
        finally:
            os.close(file)

    def load_paused(self) -> tuple[TaskId, ...]:
        return tuple(map(TaskId, self._load_names(_PAUSED)))

    def save_paused(self, tasks: tuple[TaskId, ...]) -> None:
        self._save_names(_PAUSED, tasks)

    def load_leaving(self) -> tuple[str, ...]:
        return self._load_names(_LEAVING)

    def save_leaving(self, volumes: tuple[str, ...]) -> None:
        self._save_names(_LEAVING, volumes)

    def load_volumes(self) -> tuple[ExpectedCopy, ...]:
        try:
            return msgspec.msgpack.decode((self._directory / _VOLUMES).read_bytes(), type=tuple[ExpectedCopy, ...])
        except FileNotFoundError:
            return ()
        except (OSError, msgspec.DecodeError) as exc:
            log.warning("failed to read the list of expected volumes: error=%s", exc)
            return ()

    def save_volumes(self, copies: tuple[ExpectedCopy, ...]) -> None:
        if copies:
            write_atomic(self._directory / _VOLUMES, encode(copies))
        else:
            (self._directory / _VOLUMES).unlink(missing_ok=True)

    def _load_names(self, file: str) -> tuple[str, ...]:
        try:
            return tuple((self._directory / file).read_text("utf-8").split())
        except FileNotFoundError:
            return ()

    def _save_names(self, file: str, names: tuple[str, ...]) -> None:
        path = self._directory / file
        if not names:
            path.unlink(missing_ok=True)
            return
        write_atomic(path, " ".join(names).encode())

    def _path(self, task_id: TaskId) -> Path:
        return self._directory / f"{task_id}{_SUFFIX}"
