"""Records which task has taken over a container that was set aside. Docker can't change a container's labels or mounts."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import msgspec

from stackd.agent.executor.docker.engine.records import ContainerInfo
from stackd.base.ids import TaskId
from stackd.base.time import Instant
from stackd.util.files import sync_directory, write_atomic


class Handover(msgspec.Struct, frozen=True, kw_only=True):
    """The task `owner` has a container that the task `creator` has created, or Compose or Swarm if that is "".

    `kept_name` is its name while it has no task. `last_start` is that of the run before `owner`'s. The log has lines of
    earlier runs up to `log_since`, or none if that is 0.
    """

    container: str
    creator: TaskId
    owner: TaskId
    kept_name: str
    last_start: Instant
    log_since: Instant = Instant(0)
    networks: tuple[str, ...] = ()


class Handovers:
    """The records by owner. Each is synced before its container starts again, and ends with its owner's removal."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        saved = (msgspec.json.decode(path.read_bytes(), type=Handover) for path in directory.glob("*.json"))
        self._records = {handover.owner: handover for handover in saved}

    def all(self) -> list[Handover]:
        return list(self._records.values())

    def owned_by(self, task: TaskId) -> Handover | None:
        return self._records.get(task)

    def owner(self, creator: TaskId) -> TaskId:
        """Return the task that now has the container with this task's labels."""
        owners = (handover.owner for handover in self.all() if creator and handover.creator == creator)
        return next(owners, creator)

    def home(self, task: TaskId) -> TaskId:
        """Return the task in whose directories a task's container has its gate, configs and secrets."""
        handover = self._records.get(task)
        return task if handover is None else handover.creator or task

    def as_seen_by(self, task: TaskId, container: ContainerInfo) -> ContainerInfo:
        """Hide the earlier runs of a container that a task has taken over. It looks new until that task has started it."""
        handover = self._records.get(task)
        if handover is None or handover.container != container.id:
            return container
        container = replace(container, task_id=task)
        if container.started_at == handover.last_start:
            container = replace(container, status="created", exit_code=0, oom=False, error="", health="")
        if not container.started or container.last_probe_at < container.started_at:
            container = replace(container, last_probe="", last_probe_code=0, last_probe_at=Instant(0))
        return container

    def put(self, handover: Handover) -> None:
        """Store a record. Raises OSError."""
        if not self._directory.is_dir():
            self._directory.mkdir(mode=0o700, parents=True)
            sync_directory(self._directory.parent)
        write_atomic(self._directory / f"{handover.owner}.json", msgspec.json.encode(handover), durable=True)
        self._records[handover.owner] = handover

    def forget(self, owner: TaskId) -> None:
        """Delete a task's record, if it has one. That works on a full disk too. Raises OSError."""
        if owner in self._records:
            (self._directory / f"{owner}.json").unlink(missing_ok=True)
            sync_directory(self._directory)  # two owners of one container must not return after a power cut
            del self._records[owner]
