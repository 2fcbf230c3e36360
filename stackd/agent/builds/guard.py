"""Keeps a build from taking the memory and the disk space that tasks need.

Docker's BuildKit takes no limit for either. So the build is stopped when the host runs low, and its steps are the first that
the kernel kills. Both depend on looking in time, so neither is a guarantee.
"""

from __future__ import annotations

import os
import re
from contextlib import suppress
from pathlib import Path

from stackd.agent.disk_usage import measure_disks
from stackd.agent.executor.image_cache import PRESSURE_PERCENT
from stackd.agent.executor.memory_reserve import LOW_BYTES
from stackd.agent.executor.proc_stats import read_kernel_file
from stackd.base.errors import StackdError
from stackd.base.formatting import format_binary_size
from stackd.content.store import build_reserve_bytes
from stackd.util import oom_score

RESERVED_MEMORY_BYTES = 2 * LOW_BYTES
"""Available memory at which a build is stopped. At half of it, the limit for all tasks stops them from growing."""

RESERVED_INODES = 5000


class DiskFull(StackdError):
    """A build has reached the reserve of a disk. `is_data_disk` means that it lacks bytes where a manager stores images."""

    def __init__(self, path: str, *, is_data_disk: bool) -> None:
        message = f"the build was stopped, because the disk of {path} is almost full"
        super().__init__("build.disk", message, hint="free some space there, or choose another builder")
        self.is_data_disk = is_data_disk


class HostGuard:
    """Watches the host during one build. `directory` has the build's files. The roots are Docker's, or "" if unknown."""

    def __init__(self, directory: Path, data_root: str, proc: Path = Path("/proc"), *, image_root: str = "") -> None:
        self._directory = str(directory)
        self._disks = [path for path in dict.fromkeys((self._directory, data_root, image_root)) if os.path.isdir(path)]
        self._step_mark = f"{data_root}/buildkit/executor/"
        self._proc = proc
        self._reserved_memory = min(RESERVED_MEMORY_BYTES, self._available_memory() // 2)  # some hosts never report more
        self._steps: set[int] = set()
        self._seen_once: set[int] = set()
        self._others: set[int] = set()

    def check_memory(self) -> None:
        """Raise StackdError if the host is about to run out of memory."""
        if self._available_memory() < self._reserved_memory:
            message = f"the build was stopped, because less than {format_binary_size(self._reserved_memory)} of memory was left"
            raise StackdError("build.memory", message, hint="add memory or swap, or choose another builder")

    def check_disks(self) -> None:
        """Raise DiskFull if a disk that the build writes to is almost full."""
        if (path := self.find_full_disk()) is not None:
            is_data_disk = os.stat(path).st_dev == os.stat(self._directory).st_dev
            raise DiskFull(path, is_data_disk=is_data_disk and not _lacks_inodes(os.statvfs(path)))

    def find_full_disk(self) -> str | None:
        for path in self._disks:
            disk = os.statvfs(path)
            if disk.f_bavail * disk.f_frsize < build_reserve_bytes(disk.f_blocks * disk.f_frsize) or _lacks_inodes(disk):
                return path
        return None

    def is_filling(self) -> bool:
        return any(disk.fullest_percent >= PRESSURE_PERCENT for disk in measure_disks(self._disks))

    def room_bytes(self) -> int:
        """Return the free space on the fullest disk. One that lacks inodes has none."""
        disks = [os.statvfs(path) for path in self._disks]
        if any(map(_lacks_inodes, disks)):
            return 0
        return min((disk.f_bavail * disk.f_frsize for disk in disks), default=0)

    def expose_steps(self) -> None:
        """Make the processes of BuildKit's steps the first to be killed. They inherit dockerd's score, which protects them."""
        present = {int(name) for name in os.listdir(self._proc) if name.isdigit()}
        self._steps &= present
        self._others &= present
        unknown = present - self._steps - self._others
        for pid in sorted(unknown):
            if self._is_step(pid):
                self._steps.add(pid)
                oom_score.sacrifice(pid)
        self._others |= (unknown & self._seen_once) - self._steps  # at the first look, it may not have started its program
        self._seen_once = unknown

    def _is_step(self, pid: int) -> bool:
        process = self._proc / str(pid)
        with suppress(IndexError):  # it has exited
            parent = read_kernel_file(process / "stat").rpartition(")")[2].split()[1]
            if int(parent) in self._steps:
                return True
        is_runtime = read_kernel_file(process / "comm").startswith("runc")
        return is_runtime and self._step_mark in read_kernel_file(process / "cmdline")

    def _available_memory(self) -> int:
        """Return the available memory with the free swap, or 0 if the kernel doesn't tell."""
        found = re.findall(r"(?m)^(?:MemAvailable|SwapFree): +(\d+)", read_kernel_file(self._proc / "meminfo"))
        return sum(map(int, found)) << 10


def _lacks_inodes(disk: os.statvfs_result) -> bool:
    return disk.f_files > 0 and disk.f_favail < RESERVED_INODES
