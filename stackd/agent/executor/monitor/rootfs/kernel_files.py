"""Mounts of /proc, /sys, /dev and /run in a task, with masked and read-only paths that protect the host."""

from __future__ import annotations

import errno
import os

from stackd.agent.executor.monitor import kernel
from stackd.agent.executor.monitor.rootfs import devices

TYPE_CHECKING = False
if TYPE_CHECKING:
    from stackd.agent.executor.monitor.plan import MonitorPlan

_MASKED_FILES = [f"/proc/{name}" for name in ("kcore", "keys", "latency_stats", "sched_debug", "timer_list", "timer_stats")]
_MASKED_DIRECTORIES = ("/proc/acpi", "/proc/asound", "/proc/scsi", "/sys/firmware", "/sys/devices/virtual/powercap")
_READ_ONLY = ("/proc/sys", "/proc/sysrq-trigger", "/proc/irq", "/proc/bus", "/proc/fs")
"""Masked and read-only paths, which root in a task could otherwise use to attack the host. Docker uses the same lists."""

_TTY_GROUP = 5

_SHM_BYTES = 64 << 20
"""Default size of /dev/shm, as in Docker."""

_DEFAULT_NETWORK_SYSCTLS = {"ip_unprivileged_port_start": "0", "ping_group_range": "0 2147483647"}
"""Sysctls that let any user in the task's network namespace bind low ports and use ping, as in Docker."""


def mount_pseudo_filesystems(plan: MonitorPlan, host_fds: dict[str, int]) -> None:
    """Mount new /proc, /dev and /sys filesystems, and /run unless the task has an image, which may have files there.

    A rootless task cannot mount sysfs or create devices, so it gets the host's /sys and /dev as directory descriptors.
    """
    locked = kernel.MS_NOSUID | kernel.MS_NODEV | kernel.MS_NOEXEC
    for path in ("/proc", "/dev", "/sys", *(() if plan.layers else ("/run",))):
        if os.path.islink(path):
            os.unlink(path)
        os.makedirs(path, exist_ok=True)
    kernel.mount("proc", "/proc", "proc", locked)
    if host_fds:
        kernel.bind(f"/proc/self/fd/{host_fds['/sys']}", "/sys", read_only=True)
    else:
        kernel.mount("sysfs", "/sys", "sysfs", locked | (0 if plan.rights.privileged else kernel.MS_RDONLY))
    if not plan.layers:
        kernel.mount("tmpfs", "/run", "tmpfs", kernel.MS_NOSUID | kernel.MS_NODEV, "mode=755")
    kernel.mount("tmpfs", "/dev", "tmpfs", kernel.MS_NOSUID, "mode=755,size=65536k")
    devices.create_default_devices(host_fds.get("/dev"))
    for name in ("pts", "shm", "mqueue"):
        os.mkdir(f"/dev/{name}")
    terminals = "newinstance,ptmxmode=0666,mode=0620" + ("" if plan.rootless else f",gid={_TTY_GROUP}")
    kernel.mount("devpts", "/dev/pts", "devpts", kernel.MS_NOSUID | kernel.MS_NOEXEC, terminals)
    try:
        kernel.mount("mqueue", "/dev/mqueue", "mqueue", locked)
    except OSError as error:
        if error.errno != errno.ENODEV:  # the kernel has no POSIX message queues
            raise
    kernel.mount("tmpfs", "/dev/shm", "tmpfs", locked, f"mode=1777,size={plan.shm_bytes or _SHM_BYTES}")
    for link, target in (("fd", "fd"), ("stdin", "fd/0"), ("stdout", "fd/1"), ("stderr", "fd/2")):
        os.symlink(f"/proc/self/{target}", f"/dev/{link}")
    os.symlink("pts/ptmx", "/dev/ptmx")
    if os.path.exists("/proc/kcore"):
        os.symlink("/proc/kcore", "/dev/core")


def protect_kernel_files() -> None:
    for path in _MASKED_FILES:
        if os.path.exists(path):
            kernel.bind("/dev/null", path)
    for path in _MASKED_DIRECTORIES:
        if os.path.isdir(path):
            kernel.mount("tmpfs", path, "tmpfs", kernel.MS_RDONLY, "mode=555,size=4k")
    for path in _READ_ONLY:
        if os.path.exists(path):
            kernel.bind(path, path, read_only=True)


def set_default_network_sysctls() -> None:
    """Apply the default network sysctls, skipping any that the kernel lacks or that a container may not set."""
    for name, value in _DEFAULT_NETWORK_SYSCTLS.items():
        try:
            write_sysctl(f"/proc/sys/net/ipv4/{name}", value)
        except OSError:
            pass


def write_sysctl(path: str, value: str) -> None:
    with open(path, "w") as setting:
        setting.write(value)
