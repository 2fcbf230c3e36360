"""The container of a task that runs without Docker: the files that it writes outside its named volumes and host folders.

A task begins with them in its own directory. Setting them aside moves them to `kept/NAME`, from where they never move again.
Later tasks borrow them there, each with its own overlayfs `work` directory.

    tasks/ID/           kept/NAME/
    upper/NUMBER        NUMBER              the upper directory of one overlay; 0 is the root
    upper/NUMBER.target NUMBER.target       a link whose text is the path of any other overlay
    upper/durable       durable             exists if no overlay has ignored `fsync`
    tmp, home, volumes  tmp, home, volumes  /tmp on the host's root; the directory of a plain process; anonymous volumes
                        image, hostname     the claim on its image's layers; a link whose text is its host name

The link `tasks/ID/container` names the kept directory. It is written before anything moves, and each move is one rename. So
a daemon that finds the link after a kill or a power cut can finish the work, before it uses or deletes the directory.
"""

from __future__ import annotations

import ctypes
import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from stackd.agent.executor.storage import Overlay
from stackd.agent.executor.task_dir import TaskDirectory, remove_tree
from stackd.images.store import CLAIM_FILE
from stackd.util.files import sync_directory

LINK = "container"
"""The name of the link in a task's directory."""

REMOVED_PREFIX = ".removed-"

_PARTS = ("tmp", "home", "volumes")
_DURABLE = "durable"
_HOSTNAME = "hostname"
_TARGET_SUFFIX = ".target"


class TaskContainer:
    """The container of the task in `directory`, whether that is its own or a borrowed one. Operations raise OSError."""

    def __init__(self, directory: TaskDirectory) -> None:
        self._directory = directory
        self._task = directory.path

    @property
    def kept(self) -> Path | None:
        """Return the container's directory if it has been set aside."""
        try:
            return Path(os.path.normpath(self._task / os.readlink(self._task / LINK)))
        except FileNotFoundError:
            return None

    @property
    def upper(self) -> Path:
        """Return the directory that has the upper directory of each overlay."""
        return self.kept or self._task / "upper"

    def part(self, name: str) -> Path:
        """Return the directory `tmp`, `home` or `volumes`. It may not exist."""
        return (self.kept or self._task) / name

    @property
    def hostname(self) -> str:
        """Return the host name that a container had when it was set aside, or ""."""
        try:
            return os.readlink(self.upper / _HOSTNAME)
        except FileNotFoundError:
            return ""

    def targets(self) -> dict[str, Path]:
        """Return the upper directories on disk, by the path of their overlay in the task."""
        links = sorted(self.upper.glob(f"*{_TARGET_SUFFIX}"))
        found = {"/": self.upper / "0", **{os.readlink(link): link.with_suffix("") for link in links}}
        return {target: upper for target, upper in found.items() if upper.is_dir()}

    def make(self, *, is_volatile: bool) -> None:
        """Create what the task's monitor expects, unless the container has it."""
        if self.kept is None:
            self.upper.mkdir()
        self.part("home").mkdir(exist_ok=True)
        if not is_volatile:
            (self.upper / _DURABLE).touch()

    def set_aside(self, place: Path, overlays: Iterable[Overlay]) -> Path:
        """Move the container of an ended task to `place`, unless it has another already. Return where it is."""
        if self.kept is None:
            if not self.part("home").is_dir():
                raise FileNotFoundError(f"the files of task {self._task.name} have been deleted")
            self.upper.mkdir(exist_ok=True)
            self._describe(overlays)
            place.parent.mkdir(mode=0o700, exist_ok=True)
            self._link(place)
            sync_directory(self._task)
        self.finish_moving()
        return self.upper

    def _describe(self, overlays: Iterable[Overlay]) -> None:
        """Add what only the task's directory or its running monitor has known so far."""
        record = self._directory.record()
        _write_link(self.upper / _HOSTNAME, (record.hostname if record else "") or self._task.name[:12])
        for overlay in overlays:  # the previous release's monitor has noted no targets
            if overlay.target != "/":
                _write_link(self.upper / f"{Path(overlay.upper).name}{_TARGET_SUFFIX}", overlay.target)
        with suppress(FileNotFoundError, FileExistsError), open(self._task / CLAIM_FILE, "rb") as claim:
            os.fsync(claim.fileno())
            os.link(self._task / CLAIM_FILE, self.upper / CLAIM_FILE)
        if not (self.upper / _DURABLE).exists():
            _sync_filesystem(self.upper)  # its program takes for granted what it has synced
        sync_directory(self.upper)

    def finish_moving(self) -> None:
        """Move what is left in the task's directory of a container that is being set aside."""
        kept = self.kept
        left = [name for name in ("upper", *_PARTS) if (self._task / name).exists()]
        if kept is None or not left:
            return
        if "upper" in left:
            os.utime(self._task / "upper")  # its age counts from now
        elif not kept.exists():
            return  # it has been released meanwhile
        for name in left:
            os.rename(self._task / name, kept if name == "upper" else kept / name)
        for directory in (kept, kept.parent, kept.parent.parent, self._task):
            sync_directory(directory)

    def borrow(self, place: Path) -> None:
        """Make a task that has no files use the container at `place`."""
        if self.kept == place:
            return
        self._directory.remove()
        self._directory.make()
        self._link(place)
        os.utime(place)

    def _link(self, place: Path) -> None:
        os.symlink(os.path.relpath(place, self._task), self._task / LINK)

    def clear_task(self) -> None:
        """Delete the task's directory, except for its link to a container."""
        if self.kept is None:
            self._directory.remove()
            return
        self.finish_moving()
        for entry in self._task.iterdir():
            if entry.name == LINK:
                continue
            if entry.is_dir():
                remove_tree(entry)
            else:
                entry.unlink()

    def remove_task(self) -> None:
        """Delete the task's directory. A container that was set aside stays."""
        self.finish_moving()
        self._directory.remove()

    def remove_own_layer(self) -> None:
        """Delete what the task has written outside its volumes, unless that was set aside."""
        self.finish_moving()
        self._directory.remove_layer()


def is_in_memory(upper: Path) -> bool:
    """Return True if a container's root was mounted from a tmpfs. On disk it would have at least the files of /etc."""
    root = upper / "0"
    return root.is_dir() and not any(root.iterdir())


def remove_kept(place: Path) -> None:
    """Delete a container that was set aside. It loses its name first, so that no task can start on a part of it."""
    removed = place.with_name(f"{REMOVED_PREFIX}{place.name.removeprefix(REMOVED_PREFIX)}")
    with suppress(FileNotFoundError):
        place.rename(removed)
    remove_tree(removed)


def _sync_filesystem(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        if ctypes.CDLL(None, use_errno=True).syncfs(descriptor):
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), str(path))
    finally:
        os.close(descriptor)


def _write_link(path: Path, text: str) -> None:
    """Store a short text. Unlike a file's content, that of a link is on disk as soon as its name is."""
    with suppress(FileExistsError):
        os.symlink(text, path)
