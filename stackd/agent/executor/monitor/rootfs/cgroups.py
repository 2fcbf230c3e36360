"""The /sys/fs/cgroup mounts of a task, from which programs read their memory and CPU limits.

A task with an image that has no cgroup sees the monitor's, because entrypoints expect the files. So do tasks on cgroup v1 for a
controller that they don't use: some programs (Java) need all hierarchies or none.
"""

from __future__ import annotations

import os

from stackd.agent.executor.monitor import kernel

TYPE_CHECKING = False
if TYPE_CHECKING:
    from stackd.agent.executor.monitor.plan import MonitorPlan

_CGROUP_ROOT = "/sys/fs/cgroup"
_LIMIT_CONTROLLERS = {"cpu", "cpuacct", "cpuset", "memory", "pids"}
"""cgroup v1 controllers from which programs read their resource limits."""


def open_cgroups(plan: MonitorPlan) -> list[tuple[str, int]]:
    """Open the cgroups to mount in the task. Return (hierarchy name, directory descriptor) pairs; the name is "" for v2."""
    own = [os.path.dirname(path) for path in plan.limit_groups]
    if not own and (not plan.layers or plan.rootless or plan.rights.privileged):
        return []
    with open("/proc/self/cgroup") as lines:  # NUMBER:CONTROLLERS:PATH (cgroups(7))
        trees = [line.rstrip("\n").split(":", 2)[1:] for line in lines]
    if os.path.exists(f"{_CGROUP_ROOT}/cgroup.controllers"):
        paths: dict[str, str] = {name: own[0] if own else _cgroup_path(name, path, []) for name, path in trees if not name}
    else:
        paths = {name: _cgroup_path(name, path, own) for name, path in trees if _LIMIT_CONTROLLERS & set(name.split(","))}
    return [(name, os.open(path, os.O_PATH)) for name, path in paths.items() if path]


def _cgroup_path(tree: str, shared: str, own: list[str]) -> str:
    """Return the path of the task's own cgroup in the hierarchy `tree`. If it has none there, return the cgroup `shared`,
    which its supervising process is in, or "" if the hierarchy isn't mounted.
    """
    roots = [f"{_CGROUP_ROOT}/{controller}/" for controller in tree.split(",")]
    mine = next((group for group in own if group.startswith(tuple(roots))), "")
    # In a container without a cgroup namespace, the path is relative to the host's hierarchy and doesn't exist here.
    return mine or next(filter(os.path.isdir, (roots[0] + shared.strip("/"), roots[0])), "")


def mount_cgroups(groups: list[tuple[str, int]], *, writable: bool) -> None:
    """Bind-mount the opened cgroup directories under the task's /sys/fs/cgroup."""
    if groups and groups[0][0]:
        kernel.mount("tmpfs", _CGROUP_ROOT, "tmpfs", kernel.MS_NOSUID | kernel.MS_NODEV | kernel.MS_NOEXEC, "mode=755,size=4k")
    for tree, group in groups:
        target = f"{_CGROUP_ROOT}/{tree}".rstrip("/")
        os.makedirs(target, exist_ok=True)
        kernel.bind(f"/proc/self/fd/{group}", target, read_only=not writable)
        os.close(group)
        for controller in tree.split(",") if "," in tree else ():
            os.symlink(tree, f"{_CGROUP_ROOT}/{controller}")
    if groups and not writable:
        kernel.make_read_only(_CGROUP_ROOT)
