"""Start gates (entrypoint wrappers) for standalone containers that are created on a cluster network (`docker run --network`).

The gate delays the container's program at each start until its interfaces exist, as for tasks (see `start_gate`). A container's
entrypoint can't be changed later, so the gate of a container that leaves all cluster networks is left open for good.

    DIRECTORY/TOKEN/        the gate, which the container mounts
    DIRECTORY/ID.gate       a link from the container's ID to its gate
    DIRECTORY/ID.passed     the process that last passed the gate
"""

from __future__ import annotations

import secrets
import shutil
from contextlib import suppress
from functools import partial
from pathlib import Path

from stackd.agent.executor.docker import start_gate
from stackd.agent.executor.docker.engine.container_config import FileMount
from stackd.agent.executor.monitor.identity import process_identity
from stackd.base.ids import TaskId


class AttachedGates:
    """Manages the start gates of standalone containers, under `directory`.

    A start gate is an entrypoint wrapper that delays the container's program until its networks are ready. All methods block,
    and raise OSError.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def create(self) -> FileMount:
        """Create the entrypoint wrapper's files for a container that is about to be created, and return the mount for them."""
        self._directory.mkdir(mode=0o700, exist_ok=True)
        return start_gate.create_gate(self._directory / secrets.token_hex(8))

    def assign(self, gate: FileMount, id: TaskId) -> None:
        """Record that a container was created with the entrypoint wrapper that is mounted by `gate`."""
        self._link(id).symlink_to(gate.source)

    def discard(self, gate: FileMount) -> None:
        shutil.rmtree(gate.source, ignore_errors=True)

    def containers(self) -> list[TaskId]:
        return [TaskId(link.stem) for link in self._directory.glob("*.gate")]

    def release(self, id: TaskId, pid: int, *, is_attached: bool) -> int:
        """Tell the entrypoint wrapper in a container's process `pid`, if it has one, to run the real program. Return 0, or the
        errno of a failed exec.

        The next start waits for the networks only if the container `is_attached` to a cluster network.
        """
        gate, passed, reason = self._link(id), self._link(id).with_suffix(".passed"), 0
        if not gate.exists():
            return 0
        identity = _identity(pid)
        if identity and not (passed.exists() and passed.read_text() == identity):
            if start_gate.is_closed(gate):
                reason = start_gate.open_gate(gate, lambda: _identity(pid) == identity, partial(_record, passed, identity))
            _record(passed, identity)
        start_gate.set_closed(gate, is_attached)
        return reason

    def abort(self, id: TaskId) -> None:
        """Make a container exit if its entrypoint wrapper is still waiting for the networks."""
        start_gate.abort_gate(self._link(id))

    def remove(self, id: TaskId) -> None:
        """Delete the entrypoint wrapper's files of a removed container."""
        link = self._link(id)
        if link.is_symlink():
            shutil.rmtree(link.readlink(), ignore_errors=True)
            link.with_suffix(".passed").unlink(missing_ok=True)
            link.unlink()

    def _link(self, id: TaskId) -> Path:
        return self._directory / f"{id}.gate"


def _identity(pid: int) -> str:
    with suppress(OSError):
        return process_identity(pid) if pid else ""
    return ""


def _record(path: Path, identity: str) -> None:
    path.write_text(identity)
