"""Measures all of a node's running tasks in one pass over /proc and their cgroups."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import NamedTuple

import msgspec

from stackd.agent.executor.proc_stats import PROC, ProcessTable, container_cgroups, proportional_memory, read_kernel_file
from stackd.agent.usage.cgroups import read_counters
from stackd.api.agent.usage import TaskCounters, UsageReport
from stackd.engine.state.status import TaskStatus

log = logging.getLogger(__name__)

MEMORY_SECONDS = 300.0
MEMORY_CHANGE = 0.1
"""A process's proportional memory is measured again after this time, or once its resident memory has changed by this share."""


class _Memory(NamedTuple):
    resident: int
    proportional: int
    at: float


class UsageSampler:
    """Measures the CPU, memory and network usage of this node's tasks. `on_report` gets every measurement."""

    def __init__(
        self,
        proc: Path = PROC,
        cgroup_root: str = "/sys/fs/cgroup",
        on_report: Callable[[UsageReport], None] = lambda _report: None,
    ) -> None:
        self._on_report = on_report
        self._proc = proc
        self._cgroup_root = cgroup_root
        self._memory: dict[Path, _Memory] = {}
        self._earlier_memory = self._memory
        self._sampling = asyncio.Lock()

    async def report(self, tasks: Iterable[TaskStatus]) -> UsageReport:
        """Measure the resource usage of those `tasks` that have a running process."""
        async with self._sampling:
            try:
                counters = await asyncio.to_thread(self.sample, [task for task in tasks if task.pid])
            except Exception:  # an unexpected format of a kernel file must not end the session
                log.exception("failed to measure tasks")
                counters = ()
        report = UsageReport(at_ns=time.monotonic_ns(), tasks=counters)
        self._on_report(report)
        return report

    def sample(self, tasks: Sequence[TaskStatus]) -> tuple[TaskCounters, ...]:
        """Return the resource usage of those tasks whose processes are on this host. Blocks on I/O."""
        self._earlier_memory, self._memory = self._memory, {}
        table = ProcessTable(self._proc, self._memory_of)
        return tuple(filter(None, (self._measure(table, task) for task in tasks)))

    def _measure(self, table: ProcessTable, task: TaskStatus) -> TaskCounters | None:
        counters = None
        if task.container_id:
            membership = read_kernel_file(f"{self._proc}/{task.pid}/cgroup")
            if not (cgroups := container_cgroups(membership, task.container_id, self._cgroup_root)):
                return None
            counters = read_counters(task.id, cgroups)
        if counters is not None:
            networks = table.networks_of(task.pid)
        else:
            usage = table.usage_of(task.pid)
            if not usage.threads:
                return None
            networks = usage.networks
            counters = TaskCounters(
                id=task.id,
                cpu_ns=usage.user_ns + usage.system_ns,
                memory_bytes=usage.memory_bytes,
                read_bytes=usage.read_bytes,
                written_bytes=usage.written_bytes,
                threads=usage.threads,
            )
        received, sent = (sum(one[column] for one in networks.values()) for column in ("rx_bytes", "tx_bytes"))
        return msgspec.structs.replace(counters, received_bytes=received, sent_bytes=sent)

    def _memory_of(self, process: Path, resident: int) -> int:
        """Estimate a process's proportional set size (PSS) from its resident set size. Measuring the PSS walks the page tables,
        which takes milliseconds per gigabyte.
        """
        known, now = self._earlier_memory.get(process), time.monotonic()
        if known is None or now - known.at > MEMORY_SECONDS or abs(resident - known.resident) > known.resident * MEMORY_CHANGE:
            known = _Memory(resident, proportional_memory(process), now)
        self._memory[process] = known
        return max(0, known.proportional + resident - known.resident)
