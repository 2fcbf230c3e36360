"""Keeps containers without limits from taking the daemon down with them, and notices when the kernel kills them."""

from __future__ import annotations

import contextlib
from pathlib import Path

from stackd.agent.executor.docker.engine.container_config import Body
from stackd.agent.executor.docker.engine.engine import DockerEngine
from stackd.agent.executor.docker.engine.events import ContainerWatch
from stackd.agent.executor.docker.engine.parent_cgroup import ParentCgroup
from stackd.agent.executor.docker.engine.records import ContainerEvent
from stackd.agent.executor.exit_status import KILLED_CODE
from stackd.agent.executor.memory_reserve import reserve_memory
from stackd.agent.executor.monitor.files import oom_kills
from stackd.agent.executor.oom_watch import OomWatch
from stackd.agent.executor.pid_limit import (
    default_process_limit,
    host_process_limit,
    lift_process_limit,
    workload_process_limit,
)
from stackd.agent.executor.proc_stats import container_cgroups, read_kernel_file
from stackd.util import oom_score


def with_default_limits(body: Body, parent: ParentCgroup | None, *, unlimited_pids: bool = False) -> Body:
    """Add a process limit, an out-of-memory score and a parent to a new container on this host, unless it has its own."""
    config = body["HostConfig"]
    defaults = {
        "PidsLimit": host_process_limit() if unlimited_pids else default_process_limit(),  # -1 would mean systemd's default
        "OomScoreAdj": oom_score.workload_score(),
        "CgroupParent": parent.name if parent else "",
    }
    return {**body, "HostConfig": config | {key: config.get(key) or value for key, value in defaults.items()}}


class CgroupLimits:
    """The limits that stackd writes to Docker's cgroups itself."""

    def __init__(self, engine: DockerEngine, watch: ContainerWatch) -> None:
        self._engine = engine
        self._watch = watch
        self._unlimited: set[str] = set()

    def lift(self, container_id: str) -> None:
        """Keep a container free of the process limit that it may have been created with."""
        self._unlimited.add(container_id)

    def refresh(self) -> None:
        """Set the limits of all containers together."""
        if (parent := self._engine.parent_cgroup) is not None:
            reserve_memory(parent.directory / "memory.max")
            with contextlib.suppress(OSError):  # the first container creates the cgroup
                (parent.directory / "pids.max").write_text(str(workload_process_limit(parent.directory.parent)))

    def maintain(self) -> None:
        """Write all limits again. The host's own use of memory changes, and systemd resets them whenever it reloads."""
        self.refresh()
        self._unlimited &= self._watch.containers.keys()
        for container_id in self._unlimited:
            if group := _pids_cgroup(container_id, self._watch.containers[container_id].pid):
                lift_process_limit(Path(group))


class HostOomKills:
    """Finds the kills for which Docker sends no event in time: on cgroup v1, all for which the host's memory has run out."""

    def __init__(self, watch: ContainerWatch, host: OomWatch | None = None) -> None:
        self._watch = watch
        self._host = host or OomWatch()

    def start(self) -> None:
        self._host.start(self._count)

    def close(self) -> None:
        self._host.close()

    def event(self, event: ContainerEvent) -> None:
        """Judge a container that was killed, but not through Docker. Its cgroup is gone by now."""
        watched = self._watch.containers.get(event.container_id)
        if watched is None or event.action != "die" or event.exit_code != KILLED_CODE or watched.signals:
            return
        if not watched.oom and self._host.has_just_killed():
            watched.host_oom_kills = 1

    def _count(self) -> None:
        for watched in self._watch.containers.values():
            if not watched.ended and (group := _cgroups(watched.container_id, watched.pid).get("memory")):
                watched.host_oom_kills = max(watched.host_oom_kills, oom_kills(f"{group}/memory.oom_control"))
                watched.notify()


def _pids_cgroup(container_id: str, pid: int) -> str | None:
    cgroups = _cgroups(container_id, pid)
    return cgroups.get("pids") or cgroups.get("")


def _cgroups(container_id: str, pid: int) -> dict[str, str]:
    return container_cgroups(read_kernel_file(f"/proc/{pid}/cgroup"), container_id, "/sys/fs/cgroup")
