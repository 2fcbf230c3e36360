"""Finds and kills the processes that use a mirror's files. It reads only /proc, so it needs neither Docker nor the disk.

A process uses them if its mount namespace has a volume, or if it has one of the files open. A namespace that has only inherited
the host's mounts, like that of a monitoring container, doesn't count: `places.unbind` takes those mounts away from it.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path, PurePosixPath
from typing import NamedTuple

from stackd.agent.executor.monitor.rootfs.mountinfo import MountInfo, mounts
from stackd.agent.executor.proc_stats import read_kernel_file
from stackd.agent.executor.volume_files import DATA
from stackd.agent.mirrors.places import mounts_of
from stackd.util.syscalls import cached_device

MAX_KILL_ROUNDS = 50
"""Processes may fork during a round."""

_SPARED_PROGRAMS = frozenset({"dockerd", "containerd"})
"""They open a volume's files to measure or copy them, confirm no write of a task, and run all other tasks."""

_PF_EXITING = 0x4
_FREEZER = "/sys/fs/cgroup/freezer"


class User(NamedTuple):
    pid: int
    program: str

    def __str__(self) -> str:
        return f"{self.program} (PID {self.pid})"


def find_users(root: Path) -> list[User]:
    """Return the processes that keep the mirror at `root` busy, also those that are dying."""
    own = mounts_of(root)
    if not own:
        return []
    device = own[0].device
    pids = _pids()
    found = {pid for pid, table in _foreign_mounts(pids, device) if not all(_is_inherited(mount, own) for mount in table)}
    found |= _contained_with(found, pids)
    found |= {pid for pid in pids if pid not in found and _has_open_file(pid, device)}
    return [_user(pid) for pid in sorted(found)]


def find_living_users(root: Path) -> list[User]:
    """Return the users that are to be killed, and haven't been."""
    return [user for user in find_users(root) if not _is_spared(user) and not _is_dying(user.pid)]


def kill_users(root: Path) -> set[User]:
    """Send SIGKILL to every user, and return them. One that waits for a frozen write ends only after that. Raises OSError."""
    killed: set[User] = set()
    for _ in range(MAX_KILL_ROUNDS):
        living = find_living_users(root)
        if not living:
            for user in find_users(root):  # an earlier daemon may have killed it
                _thaw(user.pid)
            return killed
        for user in living:
            with suppress(ProcessLookupError):
                os.kill(user.pid, signal.SIGKILL)
        killed.update(living)
    raise OSError(f"new processes keep opening files in {root}")


def find_containers(folder: Path) -> list[User]:
    """Return the processes whose own mount namespace has the plain volume with the files `folder`."""
    path = PurePosixPath(os.path.realpath(folder))
    table = list(mounts())
    holder = max(reversed([mount for mount in table if path.is_relative_to(mount.path)]), key=lambda mount: len(mount.path))
    source = holder.root / path.relative_to(holder.path)
    own = {_tail(mount.path, 2) for mount in table}

    def is_volume(mount: MountInfo) -> bool:
        return PurePosixPath(mount.root).is_relative_to(source) and _tail(mount.path, 2) not in own

    return [_user(pid) for pid, theirs in _foreign_mounts(_pids(), holder.device) if any(map(is_volume, theirs))]


def _pids() -> list[int]:
    return [int(name) for name in os.listdir("/proc") if name.isdigit()]


def _user(pid: int) -> User:
    return User(pid, read_kernel_file(f"/proc/{pid}/comm").strip())


def _namespace(process: int | str, kind: str) -> str:
    try:
        return os.readlink(f"/proc/{process}/ns/{kind}")
    except OSError:
        return ""


def _foreign_mounts(pids: Sequence[int], device: int) -> Iterator[tuple[int, list[MountInfo]]]:
    """Yield each process of another mount namespace with its mounts of a device. A process sees only those below its root."""
    own = _namespace("self", "mnt")
    number = f" {os.major(device)}:{os.minor(device)} ".encode()
    for pid in pids:
        if _namespace(pid, "mnt") not in ("", own):
            with suppress(OSError), open(f"/proc/{pid}/mountinfo", "rb") as lines:
                yield pid, [MountInfo(line) for line in lines if number in line]


def _is_inherited(mount: MountInfo, own: Sequence[MountInfo]) -> bool:
    """Return True if a mount is the copy of one of the host's, as the end of its path shows."""
    if mount.root == "/":
        return any(other.root == "/" and _tail(other.path, 1) == _tail(mount.path, 1) for other in own)
    if any(other.root == mount.root and _tail(other.path, 2) == _tail(mount.path, 2) for other in own):
        return True
    in_volumes = PurePosixPath(mount.root).parts[2:]  # NAME, or NAME/_data, even if the host has lost its bind since
    return in_volumes[1:] in ((), (DATA,)) and _tail(mount.path, len(in_volumes)) == in_volumes


def _tail(path: str, length: int) -> tuple[str, ...]:
    return PurePosixPath(path).parts[-length:]


def _contained_with(users: set[int], pids: Sequence[int]) -> set[int]:
    """Return all processes of the containers whose first process is a user. It can't end them while it hangs."""
    namespaces = {_namespace(pid, "pid") for pid in users if _status(pid).get("NSpid", "").endswith("\t1")}
    namespaces -= {"", _namespace("self", "pid")}
    return {pid for pid in pids if _namespace(pid, "pid") in namespaces}


def _has_open_file(pid: int, device: int) -> bool:
    try:
        descriptors = [f"fd/{name}" for name in os.listdir(f"/proc/{pid}/fd")]
    except OSError:
        return False
    for link in ("cwd", "root", "exe", *descriptors):
        with suppress(OSError):
            if cached_device(f"/proc/{pid}/{link}") == device:
                return True
    return False


def _is_spared(user: User) -> bool:
    if user.pid in (1, os.getpid()):
        return True
    return user.program in _SPARED_PROGRAMS and _namespace(user.pid, "pid") == _namespace("self", "pid")


def _status(pid: int) -> dict[str, str]:
    rows = (line.partition(":\t") for line in read_kernel_file(f"/proc/{pid}/status").splitlines())
    return {name: value for name, _, value in rows}


def _is_dying(pid: int) -> bool:
    """Return True if a process has been sent SIGKILL, or is gone. The signal stays pending until its last thread has ended."""
    status = _status(pid)
    if not status or int(status["ShdPnd"], 16) >> (signal.SIGKILL - 1) & 1:
        return True
    after_name = read_kernel_file(f"/proc/{pid}/stat").rpartition(")")[2].split()
    return not after_name or (status["Threads"] == "1" and bool(int(after_name[6]) & _PF_EXITING))


def _thaw(pid: int) -> None:
    """Let a paused process die. Only the freezer of cgroup v1 holds back SIGKILL."""
    for line in read_kernel_file(f"/proc/{pid}/cgroup").splitlines():
        _, controllers, group = line.split(":", 2)
        state = f"{_FREEZER}{group}/freezer.state"
        if controllers == "freezer" and read_kernel_file(state).startswith("FR") and _is_dying(pid):
            with suppress(OSError):  # the cgroup may be gone
                Path(state).write_text("THAWED")
