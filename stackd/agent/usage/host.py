"""Measures the CPU and memory usage of the whole host, including the programs that aren't tasks."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import NamedTuple

from stackd.agent.executor.proc_stats import PROC, read_kernel_file, read_sizes
from stackd.api.agent.usage import HostUsageReport

MEASURE_SECONDS = 1.0


class _CpuTicks(NamedTuple):
    idle: int
    total: int


async def measure_host(proc: Path = PROC) -> HostUsageReport:
    """Measure the host for MEASURE_SECONDS. A value that the kernel doesn't report is None."""
    before = _cpu_ticks(proc)
    await asyncio.sleep(MEASURE_SECONDS)
    after = _cpu_ticks(proc)
    return HostUsageReport(busy_share=_busy_share(before, after), used_memory_bytes=_used_memory(proc))


def _cpu_ticks(proc: Path) -> _CpuTicks:
    """Read the times of all CPUs together. Time that a hypervisor took counts as busy, because tasks can't have it."""
    first_line = read_kernel_file(proc / "stat").partition("\n")[0]
    ticks = [int(column) for column in first_line.split()[1:9]]  # the later columns repeat the time of guests
    idle_and_iowait = ticks[3:5]
    return _CpuTicks(idle=sum(idle_and_iowait), total=sum(ticks))


def _busy_share(before: _CpuTicks, after: _CpuTicks) -> float | None:
    elapsed = after.total - before.total
    if elapsed <= 0:
        return None
    share = 1 - (after.idle - before.idle) / elapsed
    return min(1.0, max(0.0, share))  # the kernel's iowait counter can go down


def _used_memory(proc: Path) -> int | None:
    """Return the memory that programs can't get, which leaves out the page cache."""
    sizes = read_sizes(proc / "meminfo")
    if "MemAvailable" not in sizes:
        return None
    return sizes["MemTotal"] - sizes["MemAvailable"]
