"""The plan: a task's complete runtime configuration, which the daemon resolves to plain values and sends to the monitor.

A plan is sent once, over the monitor's stdin. It contains secrets, so it is never written to disk. It is encoded with
`marshal`, because both ends run the same interpreter and, unlike json, the monitor needs no extra import.
"""

from __future__ import annotations

import marshal
from dataclasses import asdict, dataclass, field


@dataclass(frozen=True, slots=True)
class FilePlan:
    """A file to create in the task. `uid` and `gid` are numeric IDs, or names from the task's passwd and group files."""

    target: str
    data: bytes = field(repr=False)
    uid: str = "0"
    gid: str = "0"
    mode: int = 0o444


@dataclass(frozen=True, slots=True)
class MountPlan:
    """A bind mount of the host path `source`, or a tmpfs if `source` is empty.

    - `size_bytes`, `tmpfs_mode`: tmpfs options; 0 means the kernel's default size, and mode 1777.
    - `tmpfs_options`: further mount options of a tmpfs, such as `uid=1000`.
    - `fill`: populate an empty source from the target's content, as Docker does for new volumes.
    - `subpath`: subdirectory of the source to mount.
    - `propagation`: mount propagation; "" means rprivate.
    """

    target: str
    source: str = ""
    read_only: bool = False
    fill: bool = False
    size_bytes: int = 0
    tmpfs_mode: int = 0
    subpath: str = ""
    propagation: str = ""
    tmpfs_options: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class PortPlan:
    """A published host port that nftables forwards to a task. The task's supervising process binds it, so that no other program
    takes it. Several tasks may bind a `shared` port.
    """

    number: int
    protocol: str
    host_ip: str = ""
    shared: bool = False


@dataclass(frozen=True, slots=True)
class DevicePlan:
    """A host device, or a directory of devices, and its path inside the task."""

    source: str
    target: str


@dataclass(frozen=True, slots=True)
class PrivilegesPlan:
    """Privileges and resource limits of the task's processes.

    - `capabilities`: bit set of the capabilities that root keeps.
    - `privileged`: leave /proc and /sys unmasked and writable, and expose the host's devices.
    - `groups`: names or IDs of supplementary groups.
    - `limits`: rlimits as (resource, soft, hard); -1 means unlimited.
    - `seccomp`: BPF filter program; empty means unconfined.
    - `apparmor`: name of a loaded AppArmor profile, or "".
    """

    capabilities: int = 0
    no_new_privileges: bool = True
    privileged: bool = False
    groups: tuple[str, ...] = ()
    limits: tuple[tuple[int, int, int], ...] = ()
    oom_score_adj: int = 0
    seccomp: bytes = field(default=b"", repr=False)
    apparmor: str = ""
    umask: int = 0o022


@dataclass(frozen=True, slots=True)
class MonitorPlan:
    """Runtime configuration of one task.

    - `isolated`: use new namespaces and a separate root filesystem (needs root); otherwise run a plain child process.
    - `rootless`: with `isolated`, use a user namespace in which only root is mapped.
    - `lower`: overlayfs lower directory of the root filesystem; "/" is the host's root.
    - `layers`: image layers to use instead of `lower`, topmost first.
    - `hidden`: host directory that the task must not see.
    - `emptied`: directories that appear empty, except for the paths in `shown`.
    - `limit_groups`: `cgroup.procs` files of the cgroups to join. The task also joins `device_groups`, but doesn't see them.
    - `outer_groups`: the same for a task that keeps the host's view of cgroups, and gets no cgroup namespace.
    - `oom_counter`: file that contains a line `oom_kill N`.
    - `host_network`: stay in the host's network namespace.
    - `network_pid`: with `host_network`, use that process's namespace instead, and kill the task when the process ends.
    - `terminal`: allocate a pseudoterminal.
    - `stdin_open`: without a terminal, keep stdin open instead of using /dev/null.
    - `attached`: a client is connected to the standard streams (`client`).
    - `sysctls`: paths under /proc/sys with their values.
    - `log_files`: number of log files; 0 disables logging.
    - `detached`: for exec only; the command keeps running after the client disconnects.
    - `is_process_1`: with `isolated`, the main process is process 1 of its own PID namespace.
    - `init_path`: path, in the task, of a program that takes the place of process 1 and has `argv` as its child.
    """

    argv: tuple[str, ...]
    env: tuple[str, ...]
    working_dir: str
    isolated: bool
    user: str = ""
    hostname: str = ""
    lower: str = "/"
    layers: tuple[str, ...] = ()
    hidden: str = ""
    emptied: tuple[str, ...] = ()
    shown: tuple[str, ...] = ()
    etc: tuple[FilePlan, ...] = ()
    files: tuple[FilePlan, ...] = ()
    mounts: tuple[MountPlan, ...] = ()
    ports: tuple[PortPlan, ...] = ()
    probe: tuple[str, ...] = ()
    limit_groups: tuple[str, ...] = ()
    outer_groups: tuple[str, ...] = ()
    device_groups: tuple[str, ...] = ()
    oom_counter: str = ""
    stop_signal: int = 15
    stop_grace_seconds: float = 10.0
    log_bytes: int = 10_000_000
    log_files: int = 3
    rights: PrivilegesPlan = PrivilegesPlan()
    devices: tuple[DevicePlan, ...] = ()
    sysctls: tuple[tuple[str, str], ...] = ()
    shm_bytes: int = 0
    read_only: bool = False
    host_network: bool = False
    network_pid: int = 0
    terminal: bool = False
    stdin_open: bool = False
    rootless: bool = False
    detached: bool = False
    is_process_1: bool = False
    init_path: str = ""
    attached: bool = False
    secret_programs: tuple[str, ...] = ()
    """The names of programs that contain an encrypted variable. Errors are written to disk, so they must not quote them."""
    checks_program: bool = False
    """Refuse the task during its setup if its program is missing."""
    cpus: float = 0.0
    """The task's CPU limit, which also holds for copying its output. 0 means none."""
    container: str = ""
    """The directory of a container that the task has taken over, relative to its own, or "" if it gets a new one."""
    is_volatile: bool = False
    """Its files never outlive it, so its overlays ignore `fsync`."""


def encode_plan(plan: MonitorPlan) -> bytes:
    """Encode a task's runtime configuration for the process that supervises it: the decimal length, a newline and the
    marshalled fields.
    """
    body = marshal.dumps(asdict(plan))
    return b"%d\n%s" % (len(body), body)
