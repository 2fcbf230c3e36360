"""The kernel's own files as a task has them: new /proc, /sys, /dev and /run, without what could be used against the host."""

from __future__ import annotations

import os

from stackd.agent.executor.monitor import kernel
from stackd.agent.executor.monitor.rootfs import devices

TYPE_CHECKING = False
if TYPE_CHECKING:
    from stackd.agent.executor.monitor.plan import Plan

_MASKED_FILES = [f"/proc/{name}" for name in ("kcore", "keys", "latency_stats", "sched_debug", "timer_list", "timer_stats")]
_MASKED_DIRECTORIES = ("/proc/acpi", "/proc/asound", "/proc/scsi", "/sys/firmware", "/sys/devices/virtual/powercap")
_READ_ONLY = ("/proc/sys", "/proc/sysrq-trigger", "/proc/irq", "/proc/bus", "/proc/fs")
"""Files of the kernel that a task's root could otherwise use against the host; Docker hides the same."""

_SHM_BYTES = 64 << 20
"""The size of /dev/shm where the spec names none, as in Docker."""

_OWN_NETWORK = {"ip_unprivileged_port_start": "0", "ping_group_range": "0 2147483647"}
"""In a network of its own a task may listen on every port and ping, whoever it runs as; Docker sets the same."""


def make_directories(plan: Plan, lent: dict[str, int]) -> None:
    """/proc, /dev, /sys, and but for an image, which may have something there, /run: new. What the kernel makes for root alone
    is `lent` by the host, as open directories."""
    locked = kernel.MS_NOSUID | kernel.MS_NODEV | kernel.MS_NOEXEC
    for path in ("/proc", "/dev", "/sys", "/run"):
        os.makedirs(path, exist_ok=True)
    kernel.mount("proc", "/proc", "proc", locked)
    if lent:
        kernel.bind(f"/proc/self/fd/{lent['/sys']}", "/sys", read_only=True)
    else:
        kernel.mount("sysfs", "/sys", "sysfs", locked | (0 if plan.rights.privileged else kernel.MS_RDONLY))
    if not plan.layers:
        kernel.mount("tmpfs", "/run", "tmpfs", kernel.MS_NOSUID | kernel.MS_NODEV, "mode=755")
    kernel.mount("tmpfs", "/dev", "tmpfs", kernel.MS_NOSUID | kernel.MS_NOEXEC, "mode=755,size=64k")
    devices.make_everybodys(lent.get("/dev"))
    for name in ("pts", "shm"):
        os.mkdir(f"/dev/{name}")
    kernel.mount("devpts", "/dev/pts", "devpts", kernel.MS_NOSUID | kernel.MS_NOEXEC, "newinstance,ptmxmode=0666,mode=0620")
    kernel.mount("tmpfs", "/dev/shm", "tmpfs", locked, f"mode=1777,size={plan.shm_bytes or _SHM_BYTES}")
    for link, target in (("fd", "fd"), ("stdin", "fd/0"), ("stdout", "fd/1"), ("stderr", "fd/2")):
        os.symlink(f"/proc/self/{target}", f"/dev/{link}")
    os.symlink("pts/ptmx", "/dev/ptmx")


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


def open_network() -> None:
    """Loosen the settings of the task's own network. What a kernel doesn't know, or denies in a container, stays as it is."""
    for name, value in _OWN_NETWORK.items():
        try:
            set_value(f"/proc/sys/net/ipv4/{name}", value)
        except OSError:
            pass


def set_value(path: str, value: str) -> None:
    with open(path, "w") as setting:
        setting.write(value)
