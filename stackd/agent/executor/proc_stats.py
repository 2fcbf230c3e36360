"""Resource usage of a task, read from /proc because not every host gives it a cgroup that accounts for everything."""

from __future__ import annotations

import os
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from functools import cached_property
from itertools import islice
from pathlib import Path

PROC = Path("/proc")

_MAX_IDLE_THREADS = 100
_TICK_NS = 1_000_000_000 // os.sysconf("SC_CLK_TCK")
_PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")
_COLUMNS = (
    "rx_bytes",
    "rx_packets",
    "rx_errors",
    "rx_dropped",
    "",
    "",
    "",
    "",
    "tx_bytes",
    "tx_packets",
    "tx_errors",
    "tx_dropped",
)
"""Docker API names of the columns in /proc/net/dev. Unused columns are ""."""


@dataclass(frozen=True, slots=True)
class ResourceUsage:
    """Resource usage of a task. CPU times are cumulative nanoseconds; `host_ns` is the total of all CPUs, including idle
    time.
    """

    user_ns: int
    system_ns: int
    host_ns: int
    memory_bytes: int
    threads: int
    read_bytes: int
    written_bytes: int
    networks: Mapping[str, Mapping[str, int]]


def proportional_memory(process: Path, _resident: int = 0) -> int:
    """Return the proportional set size (PSS) of a process in bytes."""
    return read_sizes(process / "smaps_rollup").get("Pss", 0)


def process_age_ns(pid: int) -> int | None:
    """Return the time since a process started, or None if it is gone."""
    after_name = read_kernel_file(PROC / str(pid) / "stat").rpartition(")")[2].split()
    return time.clock_gettime_ns(time.CLOCK_BOOTTIME) - int(after_name[19]) * _TICK_NS if after_name else None


def is_idle(pid: int) -> bool:
    """Return True if a process and its descendants are all asleep, of which it reads a limited number of threads."""
    processes = [str(pid)]
    threads_left = _MAX_IDLE_THREADS
    try:
        for process in processes:
            for thread in islice((PROC / process / "task").iterdir(), threads_left):
                threads_left -= 1
                if (thread / "stat").read_bytes().rpartition(b")")[2].split()[0] in (b"R", b"D"):
                    return False
                processes += (thread / "children").read_text().split()
    except OSError, IndexError:
        return False  # one has just ended
    return True


class ProcessTable:
    """The host's processes, which are listed once for any number of tasks. `memory_of` returns the memory of a process, given
    its directory and its resident size.
    """

    def __init__(self, proc: Path = PROC, memory_of: Callable[[Path, int], int] = proportional_memory) -> None:
        self._proc = proc
        self._memory_of = memory_of

    def processes_of(self, pid: int) -> tuple[int, ...]:
        """Return the PIDs of a task: all in its PID namespace except the init or, without a namespace, `pid` and its
        descendants.
        """
        if not (fields := self._fields(pid)):
            return ()
        if (namespace := self._namespace(pid, "pid")) and namespace != self._namespace("self", "pid"):
            return tuple(other for other in self._by_namespace[namespace] if other != int(fields[1]))
        found, left = {pid}, [pid]
        while left:
            below = [child for child in self._children[left.pop()] if child not in found]
            found.update(below)
            left += below
        return tuple(sorted(found))

    def usage_of(self, pid: int) -> ResourceUsage:
        """Return the current resource usage of a task. Processes that exit while being read are ignored."""
        processes = {self._proc / str(one): fields for one in self.processes_of(pid) if (fields := self._fields(one))}
        rows, io_counters = processes.values(), [_io(process) for process in processes]
        return ResourceUsage(
            user_ns=sum(int(row[11]) + int(row[13]) for row in rows) * _TICK_NS,
            system_ns=sum(int(row[12]) + int(row[14]) for row in rows) * _TICK_NS,
            host_ns=self._host_ns,
            memory_bytes=sum(self._memory_of(process, int(row[21]) * _PAGE_BYTES) for process, row in processes.items()),
            threads=sum(int(row[17]) for row in rows),
            read_bytes=sum(one.get("read_bytes", 0) for one in io_counters),
            written_bytes=sum(one.get("write_bytes", 0) for one in io_counters),
            networks=self.networks_of(pid),
        )

    def networks_of(self, pid: int) -> Mapping[str, Mapping[str, int]]:
        """Return the counters of a task's network interfaces. A task in the host's network has none of its own."""
        has_own_network = self._namespace(pid, "net") != self._namespace("self", "net")
        return dict(_networks(self._proc / str(pid))) if has_own_network else {}

    @cached_property
    def _pids(self) -> list[int]:
        return sorted(int(name) for name in os.listdir(self._proc) if name.isdigit())

    @cached_property
    def _by_namespace(self) -> defaultdict[str, list[int]]:
        found = defaultdict(list)
        for pid in self._pids:
            found[self._namespace(pid, "pid")].append(pid)
        return found

    @cached_property
    def _children(self) -> defaultdict[int, list[int]]:
        found = defaultdict(list)
        for pid in self._pids:
            if fields := self._fields(pid):
                found[int(fields[1])].append(pid)
        return found

    @cached_property
    def _host_ns(self) -> int:
        return sum(map(int, (self._proc / "stat").read_text().partition("\n")[0].split()[1:9])) * _TICK_NS

    def _fields(self, pid: int) -> list[str]:
        """Return the fields of /proc/PID/stat after the command name, which may contain any character, or [] if the process has
        exited.
        """
        return read_kernel_file(f"{self._proc}/{pid}/stat").rpartition(")")[2].split()

    def _namespace(self, process: int | str, kind: str) -> str:
        try:
            return os.readlink(f"{self._proc}/{process}/ns/{kind}")
        except OSError:
            return ""


def processes_of(pid: int, proc: Path = PROC) -> tuple[int, ...]:
    return ProcessTable(proc).processes_of(pid)


def usage_of(pid: int, proc: Path = PROC) -> ResourceUsage:
    return ProcessTable(proc).usage_of(pid)


def memory_of_host(proc: Path = PROC) -> int:
    return read_sizes(proc / "meminfo").get("MemTotal", 0)


def read_sizes(file: Path) -> dict[str, int]:
    """Parse lines such as `MemTotal: 24614348 kB` into sizes in bytes."""
    rows = (line.split() for line in read_kernel_file(file).splitlines())
    return {row[0].rstrip(":"): int(row[1]) * 1024 for row in rows if row[-1:] == ["kB"]}


def _io(process: Path) -> dict[str, int]:
    return {
        name: int(number)
        for name, _, number in (line.partition(": ") for line in read_kernel_file(process / "io").splitlines())
    }


def _networks(process: Path) -> Iterator[tuple[str, dict[str, int]]]:
    for line in read_kernel_file(process / "net/dev").splitlines()[2:]:
        name, _, numbers = line.strip().partition(":")
        if name != "lo":
            yield name, {column: int(number) for column, number in zip(_COLUMNS, numbers.split(), strict=False) if column}


def container_cgroups(membership: str, container_id: str, root: str) -> dict[str, str]:
    """Return a container's cgroup directory for each controller, given /proc/PID/cgroup. The result is empty if the process
    isn't in that container, as when the Docker Engine is on another host.
    """
    found: dict[str, str] = {}
    for line in membership.splitlines():
        _, controllers, path = line.split(":", 2)
        above, is_inside, below = path.partition(container_id)
        if is_inside:
            own = above + container_id + below.partition("/")[0]  # a container may have cgroups below its own
            found |= {name: f"{root}/{name}{own}" for name in controllers.split(",")}
    return found


def is_in_container(pid: int, container_id: str) -> bool:
    """Return True if this host's process `pid` belongs to the container, as its cgroup shows."""
    return bool(container_id) and container_id in read_kernel_file(f"/proc/{pid}/cgroup")


def read_kernel_file(path: Path | str) -> str:
    """Return the text of a file in /proc or /sys, or "" if its process or cgroup is gone."""
    try:
        with open(path, "rb", buffering=0) as file:
            return file.readall().decode(errors="replace")
    except OSError:
        return ""
