"""Resource usage of a task, read from /proc because a task without limits has no cgroup."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

PROC = Path("/proc")

_TICK_NS = 1_000_000_000 // os.sysconf("SC_CLK_TCK")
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


def processes_of(pid: int, proc: Path = PROC) -> tuple[int, ...]:
    """Return the PIDs of a task: all in its PID namespace except the init or, without a namespace, `pid` and its
    descendants.
    """
    parents = {int(entry.name): int(fields[1]) for entry in proc.glob("[0-9]*") if (fields := _fields(entry))}
    if pid not in parents:
        return ()
    own, theirs = _namespace(proc / "self", "pid"), _namespace(proc / str(pid), "pid")
    if theirs and own != theirs:
        inside = (other for other in parents if _namespace(proc / str(other), "pid") == theirs)
        return tuple(sorted(other for other in inside if other != parents[pid]))
    found, left = {pid}, [pid]
    while left:
        above = left.pop()
        below = [child for child, parent in parents.items() if parent == above and child not in found]
        found.update(below)
        left += below
    return tuple(sorted(found))


def usage_of(pid: int, proc: Path = PROC) -> ResourceUsage:
    """Return the current resource usage of a task. Processes that exit while being read are ignored."""
    processes = [proc / str(one) for one in processes_of(pid, proc)]
    rows = [fields for process in processes if (fields := _fields(process))]
    io_counters = [_io(process) for process in processes]
    has_own_network = _namespace(proc / str(pid), "net") != _namespace(proc / "self", "net")
    return ResourceUsage(
        user_ns=sum(int(row[11]) + int(row[13]) for row in rows) * _TICK_NS,
        system_ns=sum(int(row[12]) + int(row[14]) for row in rows) * _TICK_NS,
        host_ns=sum(map(int, (proc / "stat").read_text().partition("\n")[0].split()[1:9])) * _TICK_NS,
        memory_bytes=sum(map(_memory, processes)),
        threads=sum(int(row[17]) for row in rows),
        read_bytes=sum(one.get("read_bytes", 0) for one in io_counters),
        written_bytes=sum(one.get("write_bytes", 0) for one in io_counters),
        networks=dict(_networks(proc / str(pid))) if has_own_network else {},
    )


def memory_of_host(proc: Path = PROC) -> int:
    return _sizes(proc / "meminfo").get("MemTotal", 0)


def _fields(process: Path) -> list[str]:
    """Return the fields of /proc/PID/stat after the command name, which may contain any character, or [] if the process has
    exited.
    """
    return _content(process / "stat").rpartition(")")[2].split()


def _memory(process: Path) -> int:
    """Return the proportional set size (PSS) of a process in bytes."""
    sizes = _sizes(process / "smaps_rollup")
    return sizes.get("Pss", 0)


def _sizes(file: Path) -> dict[str, int]:
    """Parse lines such as `MemTotal: 24614348 kB` into sizes in bytes."""
    rows = (line.split() for line in _content(file).splitlines())
    return {row[0].rstrip(":"): int(row[1]) * 1024 for row in rows if row[-1:] == ["kB"]}


def _io(process: Path) -> dict[str, int]:
    return {name: int(number) for name, _, number in (line.partition(": ") for line in _content(process / "io").splitlines())}


def _networks(process: Path) -> Iterator[tuple[str, dict[str, int]]]:
    for line in _content(process / "net/dev").splitlines()[2:]:
        name, _, numbers = line.strip().partition(":")
        if name != "lo":
            yield name, {column: int(number) for column, number in zip(_COLUMNS, numbers.split(), strict=False) if column}


def _namespace(process: Path, kind: str) -> str:
    try:
        return os.readlink(process / "ns" / kind)
    except OSError:
        return ""


def _content(file: Path) -> str:
    try:
        return file.read_text(errors="replace")
    except OSError:
        return ""
