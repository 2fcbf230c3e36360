"""cgroup v1 and v2 drivers for memory, CPU and PID limits, device rules and the OOM kill counter.

The version is detected from /sys/fs/cgroup. All cgroups of one stackd daemon share a parent, so that leftovers can be told
apart from the cgroups of other programs. A limit that cannot be enforced is never ignored: `unsupported_limits` names it and
the caller rejects the task. Only a task with a swap limit runs without it, and reports that.
"""

from __future__ import annotations

import contextlib
import errno
import os
import signal
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from stackd.agent.executor.memory_reserve import reserve_memory
from stackd.agent.executor.pid_limit import default_process_limit, lift_process_limit, workload_process_limit
from stackd.agent.executor.process.device_rules import DeviceRule, restrict_v1, restrict_v2
from stackd.spec.stack import Resources

CGROUP_ROOT = Path("/sys/fs/cgroup")
_PROC_SELF_CGROUP = Path("/proc/self/cgroup")
_PERIOD_US = 100_000
_SMALLEST_QUOTA_US = 1_000
"""The kernel's lower bound for a CPU quota."""

_MAX_MOVE_ATTEMPTS = 10
"""Maximum number of attempts to move all processes out of a cgroup. They may fork during an attempt."""


@dataclass(frozen=True, slots=True)
class TaskCgroup:
    """A task's cgroup: the `cgroup.procs` files for joining it, and the file that contains its `oom_kill` count."""

    join_files: tuple[str, ...]
    oom_counter: str = ""


class CgroupDriver(Protocol):
    """Creates and removes the cgroups of this daemon's tasks, all under one parent cgroup. All operations are idempotent."""

    def unsupported_limits(self, limits: Resources) -> str:
        """Return the names of the limits that this host cannot enforce, separated by commas, or "" if there are none."""
        ...

    def can_limit_swap(self) -> bool:
        """Return True if the kernel counts the swap of each cgroup."""
        ...

    def create(self, name: str, limits: Resources) -> TaskCgroup:
        """Create a cgroup and set its limits. Where the host can, it always counts memory and limits processes. Raises
        OSError.
        """
        ...

    def reserve_memory(self) -> None:
        """Limit all tasks together to the memory that the rest of the host doesn't need now."""
        ...

    def lift_process_limit(self, name: str) -> None:
        """Remove the process limit of a cgroup, if it has one."""
        ...

    def restrict_devices(self, name: str, rules: Sequence[DeviceRule]) -> str:
        """Create a cgroup if necessary, and limit its devices. Return its `cgroup.procs` file. Raises OSError."""
        ...

    def oom_counter(self, name: str) -> str:
        """Return the path of the file with a cgroup's `oom_kill` count. It exists only with the memory controller."""
        ...

    def names(self) -> tuple[str, ...]:
        """Return the names of all task cgroups."""
        ...

    def kill(self, name: str) -> None:
        """Send SIGKILL to every process in the cgroup."""
        ...

    def remove(self, name: str) -> bool:
        """Remove a cgroup, and its parent if that is now empty. Return False if the cgroup still contains processes."""
        ...


def detect(parent: str, root: Path = CGROUP_ROOT, own: Path = _PROC_SELF_CGROUP) -> CgroupDriver | None:
    """Return the driver for this host's cgroup version, or None if no cgroup is writable. `own` is /proc/self/cgroup."""
    if (root / "cgroup.controllers").is_file():
        base = root if (root / parent).exists() else _delegated(root, own)
        return CgroupV2Driver(parent, base) if os.access(base / "cgroup.subtree_control", os.W_OK) else None
    found = [name for name in ("memory", "cpu", "pids", "devices") if os.access(root / name / "cgroup.procs", os.W_OK)]
    return CgroupV1Driver(parent, root, frozenset(found)) if found else None


def _delegated(root: Path, own: Path) -> Path:
    """Return the cgroup under which to create task cgroups: the one that systemd delegated to the daemon's unit if the daemon
    runs in a subgroup of it, otherwise the root cgroup.

    This needs `DelegateSubgroup` (systemd 254). If the daemon runs directly in the unit's cgroup, that cgroup cannot be
    subdivided, because systemd could not start a new daemon in it while tasks run.
    """
    path = next((line.removeprefix("0::") for line in own.read_text().splitlines() if line.startswith("0::")), "/")
    above = root / path.strip("/") / ".."
    try:
        delegated = path != "/" and os.getxattr(above, "user.delegate") == b"1"
    except OSError:
        delegated = False
    return Path(os.path.normpath(above)) if delegated else root


def _required_controllers(limits: Resources) -> dict[str, str]:
    """Map each cgroup controller that `limits` needs to the user-facing name of the limit."""
    wanted = {
        "memory": ("memory", limits.memory_bytes),
        "cpu": ("cpus", limits.nano_cpus or limits.cpu_shares),
        "pids": ("pids", limits.pids),
    }
    return {controller: limit_name for controller, (limit_name, value) in wanted.items() if value}


def _controllers_for(limits: Resources, present: Collection[str]) -> list[str]:
    """Return the controllers that `limits` needs, and those of the `present` ones that every task gets."""
    return sorted({*_required_controllers(limits), *(name for name in ("memory", "pids") if name in present)})


def _limit_processes(group: Path, limit: int) -> None:
    """Limit the processes of one task, and those of all tasks together."""
    _write(group / "pids.max", limit or default_process_limit())
    _write(group.parent / "pids.max", workload_process_limit(group.parent.parent))


def _quota_us(nano_cpus: int) -> int:
    return max(_SMALLEST_QUOTA_US, nano_cpus * _PERIOD_US // 1_000_000_000)


class CgroupV1Driver:
    """cgroup v1 driver. It creates a task's cgroup in the hierarchy of each required controller."""

    def __init__(self, parent: str, root: Path, controllers: frozenset[str]) -> None:
        self._parent = parent
        self._root = root
        self._controllers = controllers

    def unsupported_limits(self, limits: Resources) -> str:
        return ", ".join(
            limit_name
            for controller, limit_name in _required_controllers(limits).items()
            if controller not in self._controllers
        )

    def can_limit_swap(self) -> bool:
        return (self._root / "memory" / "memory.memsw.limit_in_bytes").exists()

    def create(self, name: str, limits: Resources) -> TaskCgroup:
        joins = []
        for controller in _controllers_for(limits, self._controllers):
            group = self._root / controller / self._parent / name
            group.mkdir(parents=True, exist_ok=True)
            joins.append(str(group / "cgroup.procs"))
            match controller:
                case "memory" if limits.memory_bytes:
                    _limit_memory_v1(group, limits.memory_bytes, limits.memory_swap_bytes)
                case "cpu":
                    _write(group / "cpu.cfs_period_us", _PERIOD_US)
                    _write(group / "cpu.cfs_quota_us", _quota_us(limits.nano_cpus) if limits.nano_cpus else -1)
                    if limits.cpu_shares:
                        _write(group / "cpu.shares", limits.cpu_shares)
                case "pids":
                    _limit_processes(group, limits.pids)
        self.reserve_memory()
        return TaskCgroup(tuple(joins), self.oom_counter(name))

    def reserve_memory(self) -> None:
        reserve_memory(self._root / "memory" / self._parent / "memory.limit_in_bytes")

    def lift_process_limit(self, name: str) -> None:
        lift_process_limit(self._root / "pids" / self._parent / name)

    def restrict_devices(self, name: str, rules: Sequence[DeviceRule]) -> str:
        if "devices" not in self._controllers:
            raise OSError(errno.ENOENT, "the devices controller is not writable")
        group = self._root / "devices" / self._parent / name
        group.mkdir(parents=True, exist_ok=True)
        restrict_v1(group, rules)
        return str(group / "cgroup.procs")

    def oom_counter(self, name: str) -> str:
        return str(self._root / "memory" / self._parent / name / "memory.oom_control")

    def names(self) -> tuple[str, ...]:
        parents = [self._root / controller / self._parent for controller in self._controllers]
        return tuple(sorted({name for home in parents for name in _children(home)}))

    def kill(self, name: str) -> None:
        for controller in self._controllers:
            _kill_each(self._root / controller / self._parent / name / "cgroup.procs")

    def remove(self, name: str) -> bool:
        gone = [_remove(self._root / controller / self._parent, name) for controller in self._controllers]
        return all(gone)


def _limit_memory_v1(group: Path, limit: int, with_swap: int) -> None:
    """Set the memory limit and, where swap accounting is enabled, the limit `with_swap`: by default twice as much, as in
    Docker.
    """
    swap = group / "memory.memsw.limit_in_bytes"
    if swap.exists():
        _write(swap, -1)  # lift it first: it must never be below the memory limit
    _write(group / "memory.limit_in_bytes", limit)
    if swap.exists():
        _write(swap, with_swap or 2 * limit)


class CgroupV2Driver:
    """cgroup v2 driver, for the unified hierarchy in which a parent enables controllers for its children."""

    def __init__(self, parent: str, root: Path) -> None:
        self._root = root
        self._parent = root / parent

    def unsupported_limits(self, limits: Resources) -> str:
        present = (self._root / "cgroup.controllers").read_text().split()
        return ", ".join(
            limit_name for controller, limit_name in _required_controllers(limits).items() if controller not in present
        )

    def can_limit_swap(self) -> bool:
        groups = [limit.parent for limit in (*self._root.glob("memory.max"), *self._root.glob("*/memory.max"))]
        return not groups or any((group / "memory.swap.max").exists() for group in groups)  # the root cgroup doesn't tell

    def create(self, name: str, limits: Resources) -> TaskCgroup:
        group = self._parent / name
        group.mkdir(parents=True, exist_ok=True)
        controllers = _controllers_for(limits, (self._root / "cgroup.controllers").read_text().split())
        handed = " ".join(f"+{controller}" for controller in controllers)
        for above in (self._root, self._parent):
            with contextlib.suppress(OSError):  # refused if it is missing, or beside real-time processes
                _enable_controllers(above, "+cpu")  # so that many busy processes get only one task's share
            _enable_controllers(above, handed)
        if limits.memory_bytes:
            _write(group / "memory.max", limits.memory_bytes)
            if (group / "memory.swap.max").exists():
                total = limits.memory_swap_bytes or 2 * limits.memory_bytes
                _write(group / "memory.swap.max", "max" if total < 0 else total - limits.memory_bytes)
        if limits.cpu_shares:  # maps 2..262144 to 1..10000
            _write(group / "cpu.weight", 1 + max(limits.cpu_shares - 2, 0) * 9999 // 262_142)
        if limits.nano_cpus:
            _write(group / "cpu.max", f"{_quota_us(limits.nano_cpus)} {_PERIOD_US}")
        if "pids" in controllers:
            _limit_processes(group, limits.pids)
        self.reserve_memory()
        return TaskCgroup((str(group / "cgroup.procs"),), self.oom_counter(name))

    def reserve_memory(self) -> None:
        reserve_memory(self._parent / "memory.max")

    def lift_process_limit(self, name: str) -> None:
        lift_process_limit(self._parent / name)

    def restrict_devices(self, name: str, rules: Sequence[DeviceRule]) -> str:
        group = self._parent / name
        group.mkdir(parents=True, exist_ok=True)
        restrict_v2(group, rules)
        return str(group / "cgroup.procs")

    def oom_counter(self, name: str) -> str:
        return str(self._root / self._parent / name / "memory.events")

    def names(self) -> tuple[str, ...]:
        return _children(self._parent)

    def kill(self, name: str) -> None:
        try:
            _write(self._parent / name / "cgroup.kill", 1)
        except OSError:  # the kernel is older than 5.14, or the cgroup doesn't exist
            _kill_each(self._parent / name / "cgroup.procs")

    def remove(self, name: str) -> bool:
        return _remove(self._parent, name)


def _enable_controllers(group: Path, controllers: str) -> None:
    """Enable controllers for the children of a cgroup.

    Only the host's root cgroup may both do this and contain processes. In a container the visible root is an ordinary cgroup,
    so its processes are first moved to a child.
    """
    for _ in range(_MAX_MOVE_ATTEMPTS):
        try:
            _write(group / "cgroup.subtree_control", controllers)
            return
        except OSError as error:
            if error.errno != errno.EBUSY:
                raise
        below = group / "init"
        below.mkdir(exist_ok=True)
        for pid in (group / "cgroup.procs").read_text().split():
            try:
                _write(below / "cgroup.procs", pid)
            except ProcessLookupError:
                pass  # already exited
    _write(group / "cgroup.subtree_control", controllers)


def _write(path: Path, value: object) -> None:
    descriptor = os.open(path, os.O_WRONLY | os.O_TRUNC)
    try:
        os.write(descriptor, str(value).encode())
    finally:
        os.close(descriptor)


def _children(parent: Path) -> tuple[str, ...]:
    try:
        return tuple(sorted(entry.name for entry in os.scandir(parent) if entry.is_dir()))
    except FileNotFoundError:
        return ()


def _kill_each(procs: Path) -> None:
    try:
        pids = procs.read_text().split()
    except FileNotFoundError:
        return
    for pid in pids:
        try:
            os.kill(int(pid), signal.SIGKILL)
        except ProcessLookupError:
            pass  # already exited


def _remove(parent: Path, name: str) -> bool:
    try:
        for group, _, _ in os.walk(parent / name, topdown=False):  # a privileged task may have made its own
            os.rmdir(group)
    except FileNotFoundError:
        pass
    except OSError:
        return False
    try:
        os.rmdir(parent)
    except OSError:
        pass  # not empty, or already removed
    return True
