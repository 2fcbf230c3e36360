"""Chooses the cgroup that the containers of all tasks share. Docker creates it, inside the one that it would have used."""

from __future__ import annotations

import logging
import os
import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple

from stackd.agent.executor.proc_stats import read_kernel_file
from stackd.images.endpoints import DAEMON_CONFIG
from stackd.util.files import write_atomic

log = logging.getLogger(__name__)

_SLICE_UNIT = b"[Unit]\nDescription=Containers of stackd tasks\nDefaultDependencies=no\n"
"""By default, systemd stops a slice when a shutdown begins. All containers would get SIGTERM before stackd can stop them."""


class ParentCgroup(NamedTuple):
    """A value for a container's `CgroupParent`, and the directory that results from it."""

    name: str
    directory: Path


_BY_DRIVER = {
    "systemd": ParentCgroup("system-stackd.slice", Path("/sys/fs/cgroup/system.slice/system-stackd.slice")),
    "cgroupfs": ParentCgroup("/docker/tasks", Path("/sys/fs/cgroup/docker/tasks")),
}


def choose_parent_cgroup(info: Mapping[str, Any], proc: Path = Path("/proc")) -> ParentCgroup | None:
    """Return the parent for containers on a local engine, given `GET /info`, or None if setting one could do harm. Blocks."""
    if info.get("CgroupVersion") != "2":  # v1 reports a parent's out-of-memory event for every container in it
        return None
    is_rootless = any("rootless" in option for option in info.get("SecurityOptions") or ())
    if is_rootless or "BuildahVersion" in info or (info.get("Plugins") or {}).get("Authorization"):  # each may refuse it
        return None
    try:
        choices = [_has_own_parent(process) for process in _dockerds(proc)]
    except OSError:  # not root
        return None
    return _BY_DRIVER.get(info.get("CgroupDriver", "")) if choices and not any(choices) else None


def prepare_parent_cgroup(parent: ParentCgroup | None, units: Path = Path("/run/systemd/system")) -> ParentCgroup | None:
    """Write the unit file of a slice, which systemd loads with the first container. Return `parent`, or None if that fails."""
    if parent == _BY_DRIVER["systemd"]:
        try:
            if not (units / parent.name).exists():  # after a rewrite, systemd would ask for a reload
                write_atomic(units / parent.name, _SLICE_UNIT, mode=0o644)
        except OSError as error:
            log.warning("cannot define the slice, so containers share no limits: unit=%s error=%s", parent.name, error)
            return None
    return parent


def _dockerds(proc: Path) -> Iterator[Path]:
    """Yield the dockerd processes that see the same cgroups as this one, which leaves out those in containers."""
    for process in proc.glob("[0-9]*"):
        is_dockerd = read_kernel_file(process / "comm") == "dockerd\n"
        if is_dockerd and os.readlink(process / "ns/cgroup") == os.readlink(proc / "self/ns/cgroup"):
            yield process


def _has_own_parent(dockerd: Path) -> bool:
    """Return True if the administrator has set `cgroup-parent`, which no API reports."""
    arguments = read_kernel_file(dockerd / "cmdline")
    path = named[1] if (named := re.search("\0--config-file[=\0]([^\0]+)", arguments)) else str(DAEMON_CONFIG)
    settings = read_kernel_file(f"{dockerd}/{'root' if path.startswith('/') else 'cwd'}/{path}")
    return "\0--cgroup-parent" in arguments or bool(re.search(r'"cgroup-parent"\s*:\s*"[^"]', settings))
