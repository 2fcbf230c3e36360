"""Limits the memory of all tasks together, so that the kernel kills one of them before the host stalls.

Left alone, the kernel first evicts and rereads the code of every program for minutes.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Mapping
from pathlib import Path

from stackd.agent.executor.proc_stats import read_kernel_file

RESERVED_BYTES = 224 << 20
"""Memory that tasks leave to the kernel and to the code of the host's programs."""

LOW_BYTES = 64 << 20
"""While the host has more than this available, tasks may grow whatever the reserve says."""


def workload_memory(host: Mapping[str, int], tasks: Mapping[str, int], usage: int) -> int:
    """Return the limit for all tasks, given /proc/meminfo and their cgroup's statistics and usage, all in bytes.

    It is the most generous of several estimates, because each can be too low: the reserve is more than a small kernel needs,
    and the available memory omits caches such as that of ZFS.
    """
    used_by_others = host["AnonPages"] - tasks.get("anon", tasks.get("rss", 0))
    used_by_others += host["Shmem"] - tasks.get("shmem", 0)  # files in a tmpfs, such as /tmp, can't be evicted either
    cached = sum(tasks.get(key, 0) for key in ("active_file", "inactive_file", "slab_reclaimable"))
    return max(
        host["MemTotal"] - used_by_others - RESERVED_BYTES,
        usage - cached + host["MemAvailable"] - LOW_BYTES,
        host["MemTotal"] // 2,  # a greedy program that is no task must not squeeze them out
        usage,  # a lower limit would itself kill, and block the writer
    )


def reserve_memory(limit: Path, proc: Path = Path("/proc")) -> None:
    """Set the `limit` file of the tasks' parent cgroup, of either version, unless there is no such cgroup."""
    usage = "".join(read_kernel_file(limit.with_name(name)) for name in ("memory.current", "memory.usage_in_bytes"))
    host = {key: kib << 10 for key, kib in _numbers(proc / "meminfo").items()}
    if not usage or "MemAvailable" not in host:
        return
    if read_kernel_file(proc / "sys/vm/swappiness").strip() == "0":  # then a full host swaps, but a full cgroup doesn't
        host["MemAvailable"] += host["SwapFree"]
    with contextlib.suppress(OSError):  # the usage has just grown, and the next call tries again
        limit.write_text(str(workload_memory(host, _numbers(limit.with_name("memory.stat")), int(usage))))


def _numbers(file: Path) -> dict[str, int]:
    """Read a table of the kernel. The totals of cgroup v1, which include the children, replace the cgroup's own numbers."""
    return {key: int(value) for key, value in re.findall(r"(?m)^(?:total_)?(\w+):? +(\d+)", read_kernel_file(file))}
