"""Writes configs and secrets to host files, which are mounted read-only into containers.

Copying them into the container would leave secrets unencrypted on Docker's disk. Instead each task has a private directory, and
secrets are only ever written to a tmpfs. A reboot clears them along with the running containers, and they are written again
before the next start.
"""

from __future__ import annotations

import contextlib
import os
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

from stackd.agent.executor.base import TaskContext
from stackd.agent.executor.docker.engine.container_config import FileMount
from stackd.agent.executor.templates import render_file
from stackd.base.errors import Retry, TaskFault
from stackd.base.ids import TaskId
from stackd.engine.state.values import NodeDescription
from stackd.spec.stack import FileRef
from stackd.util.files import write_atomic


class ContainerFiles:
    """The config and secret files of all tasks. Secrets are stored under `memory`, which is None if the host has no tmpfs.

    `root_owner` returns the host's UID and GID of root in containers, and `home` the task whose directory a task's container
    mounts.
    """

    def __init__(
        self,
        configs: Path,
        memory: Path | None,
        root_owner: Callable[[], tuple[int, int]] = lambda: (0, 0),
        home: Callable[[TaskId], TaskId] = TaskId,
    ) -> None:
        self._home = home
        self._root_owner = root_owner
        self._configs = configs
        self._secrets = memory

    def write(self, context: TaskContext, node: NodeDescription) -> tuple[FileMount, ...]:
        """Write any missing config and secret files of a task whose templates are expanded, and return their mounts.

        Raises TaskFault, with Retry.LATER if the manager hasn't sent a file's content yet.
        """
        container = context.spec.container
        configs = [(ref, f"config-{number}", "/") for number, ref in enumerate(container.configs)]
        secrets = [(ref, f"secret-{number}", "/run/secrets/") for number, ref in enumerate(container.secrets)]
        # As in Docker, a relative target is resolved against the default directory for configs or secrets.
        return tuple(
            FileMount(str(self._write_file(context, ref, name, node)), os.path.join(base, ref.target))
            for ref, name, base in (*configs, *secrets)
        )

    def remove(self, task_id: TaskId) -> None:
        """Remove a task's files, if any, and the parent directories once they are empty."""
        for root in self._roots():
            shutil.rmtree(root / task_id, ignore_errors=True)
            with contextlib.suppress(OSError):
                root.rmdir()
                root.parent.rmdir()

    def tasks(self) -> frozenset[TaskId]:
        """Return the IDs of the tasks that have config or secret files."""
        return frozenset(TaskId(entry.name) for root in self._roots() if root.is_dir() for entry in root.iterdir())

    def _roots(self) -> Iterator[Path]:
        yield self._configs
        if self._secrets is not None:
            yield self._secrets

    def _write_file(self, context: TaskContext, ref: FileRef, name: str, node: NodeDescription) -> Path:
        """Return the path of one config or secret, and write the file if its content is available."""
        content = render_file(context, ref, node)
        if content is None:
            paths = (root / self._home(context.id) / name for root in self._roots())
            known = next((path for path in paths if path.exists()), None)
            if known is None:
                text = f"the manager has not sent the content of {ref.source} yet"
                raise TaskFault("agent.docker.content_missing", text, retry=Retry.LATER)
            return known
        path = (self._memory() if content.secret else self._configs) / self._home(context.id) / name
        _write_once(path, content.data, ref, self._root_owner())
        return path

    def _memory(self) -> Path:
        if self._secrets is None:
            raise TaskFault(
                "agent.docker.no_tmpfs",
                "cannot store secrets: they require a tmpfs, and neither /run nor /dev/shm is a tmpfs that this user "
                "can write to",
            )
        return self._secrets


def _write_once(path: Path, data: bytes, ref: FileRef, root_owner: tuple[int, int]) -> None:
    """Write the file unless it is already correct. A container that has it mounted would not see a replacement."""
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        if not (path.exists() and path.read_bytes() == data):
            write_atomic(path, data)
        _set_owner(path, ref, root_owner)
        path.chmod(ref.mode)
    except OSError as error:
        raise TaskFault(
            "agent.docker.file", f"cannot write the file for {ref.source}: {error.strerror}", retry=Retry.LATER
        ) from error


def _set_owner(path: Path, ref: FileRef, root_owner: tuple[int, int]) -> None:
    """Set the file's owner. Without root this is impossible, so the file must be world-readable or belong to the daemon's
    user.
    """
    if not (ref.uid.isdigit() and ref.gid.isdigit()):
        raise TaskFault("agent.docker.file_owner", f"{ref.source}: uid and gid must be numeric")
    owner = root_owner[0] + int(ref.uid), root_owner[1] + int(ref.gid)
    if os.geteuid() == 0:
        os.chown(path, *owner)
    elif owner != (os.geteuid(), os.getegid()) and not ref.mode & 0o004:
        raise TaskFault(
            "agent.docker.file_owner",
            f"cannot set the owner of {ref.source} to {ref.uid}:{ref.gid} with mode {ref.mode:04o}: this requires root",
            hint="run the daemon as root, or make the file world-readable (mode: 0444)",
        )


def memory_directory(name: str) -> Path | None:
    """Return a private tmpfs path for `name`: under /run for root, else under XDG_RUNTIME_DIR or /dev/shm. None if there is
    none.
    """
    user = os.geteuid()
    own = "/run" if user == 0 else os.environ.get("XDG_RUNTIME_DIR", "")
    for candidate in map(Path, filter(None, (own, "/dev/shm"))):
        if _is_tmpfs(candidate) and os.access(candidate, os.W_OK):
            return candidate / f"stackd-{user}" / name
    return None


def _is_tmpfs(path: Path) -> bool:
    """Return True if `path` is on a tmpfs, according to /proc/self/mountinfo (proc(5))."""
    best, kind = "", ""
    for line in Path("/proc/self/mountinfo").read_text().splitlines():
        before, _, after = line.partition(" - ")
        point = before.split()[4]
        if path.is_relative_to(point) and len(point) >= len(best):
            best, kind = point, after.split()[0]
    return kind == "tmpfs"
