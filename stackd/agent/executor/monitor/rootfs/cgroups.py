"""A task's control groups as it sees them: in /sys/fs/cgroup, where programs look up what memory and processors they have.

Only a task with limits has groups of its own, so only there is something to see. With cgroup v1 there is a tree per controller;
where the task has no limit, it sees the group that it shares with the monitor, as some programs (Java) want all trees or none.
"""

from __future__ import annotations

import os

from stackd.agent.executor.monitor import kernel

TYPE_CHECKING = False
if TYPE_CHECKING:
    from stackd.agent.executor.monitor.plan import Plan

_PLACE = "/sys/fs/cgroup"
_TELLING = {"cpu", "cpuacct", "cpuset", "memory", "pids"}
"""Controllers of v1 whose files tell a program what it has."""


def find(plan: Plan) -> list[tuple[str, int]]:
    """The groups to show, as open directories of the host, each with the name of its tree ("" with v2)."""
    own = [os.path.dirname(path) for path in plan.limit_groups]
    if not own:
        return []
    if os.path.exists(f"{_PLACE}/cgroup.controllers"):
        return [("", os.open(own[0], os.O_PATH))]
    with open("/proc/self/cgroup") as lines:  # NUMBER:CONTROLLERS:PATH (cgroups(7))
        trees = [line.rstrip("\n").split(":", 2)[1:] for line in lines]
    return [(name, os.open(_group(name, path, own), os.O_PATH)) for name, path in trees if _TELLING & set(name.split(","))]


def _group(tree: str, shared: str, own: list[str]) -> str:
    """The task's own group in a tree of v1, else the one that it shares."""
    places = [f"{_PLACE}/{controller}/" for controller in tree.split(",")]
    mine = next((group for group in own if group.startswith(tuple(places))), "")
    # In a container that has no view of its own, the path is the host's and leads nowhere here.
    return mine or next(filter(os.path.isdir, (places[0] + shared.strip("/"), places[0])))


def show(groups: list[tuple[str, int]], *, writable: bool) -> None:
    """Mount what `find` has found, in the task's own /sys."""
    if groups and groups[0][0]:
        kernel.mount("tmpfs", _PLACE, "tmpfs", kernel.MS_NOSUID | kernel.MS_NODEV | kernel.MS_NOEXEC, "mode=755,size=4k")
    for tree, group in groups:
        target = f"{_PLACE}/{tree}".rstrip("/")
        os.makedirs(target, exist_ok=True)
        kernel.bind(f"/proc/self/fd/{group}", target, read_only=not writable)
        os.close(group)
        for controller in tree.split(",") if "," in tree else ():
            os.symlink(tree, f"{_PLACE}/{controller}")
    if groups and not writable:
        kernel.make_read_only(_PLACE)
