"""Device nodes of a task: the default devices, those listed in the spec, and all host devices for a privileged task.

The nodes are created in the task's own /dev, so only the devices themselves are shared with the host. They are looked up before
pivot_root and created afterwards.
"""

from __future__ import annotations

import os
import stat

from stackd.agent.executor.monitor import kernel

TYPE_CHECKING = False
if TYPE_CHECKING:
    from stackd.agent.executor.monitor.plan import MonitorPlan

    Node = tuple[str, os.stat_result]

DEFAULT_DEVICES = {"null": (1, 3), "zero": (1, 5), "full": (1, 7), "random": (1, 8), "urandom": (1, 9), "tty": (5, 0)}
_PRIVATE_PATHS = ("/dev/pts", "/dev/shm", "/dev/mqueue", "/dev/fd", "/dev/ptmx", "/dev/console")
"""Paths under /dev that are private to each task and never copied from the host."""


def create_default_devices(host_dev_fd: int | None) -> None:
    """Create the default devices in the task's /dev. Only root can call mknod, so a rootless task bind-mounts the host's
    nodes.
    """
    for name, (major, minor) in DEFAULT_DEVICES.items():
        if host_dev_fd is not None:
            os.close(os.open(f"/dev/{name}", os.O_WRONLY | os.O_CREAT, 0o600))
            kernel.bind(f"/proc/self/fd/{host_dev_fd}/{name}", f"/dev/{name}")
            continue
        os.mknod(f"/dev/{name}", 0o666 | stat.S_IFCHR, os.makedev(major, minor))
        os.chmod(f"/dev/{name}", 0o666)  # noqa: S103 - as on every host


def bind_console() -> None:
    """Make the task's first pseudoterminal its /dev/console."""
    os.close(os.open("/dev/console", os.O_WRONLY | os.O_CREAT, 0o600))
    kernel.bind("/dev/pts/0", "/dev/console")


def find_devices(plan: MonitorPlan) -> list[Node]:
    """Return the target path and host stat result of each additional device. Directories are expanded recursively."""
    wanted = [(device.source, device.target) for device in plan.devices]
    if plan.rights.privileged:
        wanted.append(("/dev", "/dev"))
    return [node for source, target in wanted for node in devices_under(source, target)]


def devices_under(source: str, target: str) -> list[Node]:
    """Return the device at `source`, or those in that directory, each with its path under `target`."""
    host_stat = os.stat(source)
    if _is_device(host_stat):
        return [(target, host_stat)]
    if not stat.S_ISDIR(host_stat.st_mode):
        raise ValueError(f"{source} is not a device")
    found: list[Node] = []
    for entry in os.scandir(source):
        if entry.path in _PRIVATE_PATHS or entry.is_symlink():
            continue
        if entry.is_dir():
            found += devices_under(entry.path, f"{target}/{entry.name}")
        elif _is_device(status := entry.stat()):
            found.append((f"{target}/{entry.name}", status))
    return found


def _is_device(host_stat: os.stat_result) -> bool:
    return stat.S_ISCHR(host_stat.st_mode) or stat.S_ISBLK(host_stat.st_mode)


def create_devices(nodes: list[Node]) -> None:
    """Create device nodes. Only /dev is mounted without nodev, so a node for any other path is created there and
    bind-mounted.
    """
    for number, (target, host_stat) in enumerate(nodes):
        target = os.path.realpath(target)
        if os.path.exists(target):
            continue
        os.makedirs(os.path.dirname(target), exist_ok=True)
        inside = target.startswith("/dev/")
        path = target if inside else f"/dev/.{number}"
        os.mknod(path, host_stat.st_mode, host_stat.st_rdev)
        os.chown(path, host_stat.st_uid, host_stat.st_gid)
        os.chmod(path, stat.S_IMODE(host_stat.st_mode))
        if not inside:
            os.close(os.open(target, os.O_WRONLY | os.O_CREAT, 0o600))
            kernel.bind(path, target)
            os.unlink(path)
