"""Reads a Docker container's resource usage from its cgroups, v1 or v2. Docker's API reports the same numbers, at a far higher
cost in CPU time.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

from stackd.agent.executor.proc_stats import read_kernel_file
from stackd.api.agent.usage import TaskCounters
from stackd.base.ids import TaskId

_UNIFIED = ""
"""The name of the cgroup v2 hierarchy in /proc/PID/cgroup."""


def read_counters(task_id: TaskId, cgroups: Mapping[str, str]) -> TaskCounters | None:
    """Return a container's usage except that of the network, or None if its cgroups don't account for CPU time and memory.
    As in `docker stats`, memory excludes the inactive page cache.
    """
    try:
        return _read_v1(task_id, cgroups) if "memory" in cgroups else _read_v2(task_id, cgroups[_UNIFIED])
    except KeyError, ValueError:
        return None


def _read_v2(task_id: TaskId, directory: str) -> TaskCounters:
    disks = read_kernel_file(f"{directory}/io.stat")
    cache = _total(read_kernel_file(f"{directory}/memory.stat"), r"(?m)^inactive_file (\d+)")
    return TaskCounters(
        id=task_id,
        cpu_ns=_total(read_kernel_file(f"{directory}/cpu.stat"), r"usage_usec (\d+)") * 1000,
        memory_bytes=max(0, int(read_kernel_file(f"{directory}/memory.current")) - cache),
        read_bytes=_total(disks, r"rbytes=(\d+)"),
        written_bytes=_total(disks, r"wbytes=(\d+)"),
        threads=int(read_kernel_file(f"{directory}/pids.current") or 0),
    )


def _read_v1(task_id: TaskId, cgroups: Mapping[str, str]) -> TaskCounters:
    def read(controller: str, name: str) -> str:
        return read_kernel_file(f"{cgroups[controller]}/{controller}.{name}") if controller in cgroups else ""

    disks = read("blkio", "throttle.io_service_bytes_recursive")
    cache = _total(read("memory", "stat"), r"total_inactive_file (\d+)")
    return TaskCounters(
        id=task_id,
        cpu_ns=int(read("cpuacct", "usage")),
        memory_bytes=max(0, int(read("memory", "usage_in_bytes")) - cache),
        read_bytes=_total(disks, r"Read (\d+)"),
        written_bytes=_total(disks, r"Write (\d+)"),
        threads=int(read("pids", "current") or 0),
    )


def _total(text: str, pattern: str) -> int:
    return sum(map(int, re.findall(pattern, text)))
