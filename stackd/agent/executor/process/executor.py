"""The process executor: tasks are child processes, each held by a monitor that outlives the daemon. Needs no engine.

As root every task has namespaces and a file tree of its own. As a normal user (or as a root who may not make namespaces)
tasks are plain processes of that user, and what would need more is refused with a reason (see spec.py).
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
import os
from pathlib import Path

from stackd.agent.executor.base import Controller, TaskContext
from stackd.agent.executor.pid_limit import trouble_of_host
from stackd.agent.executor.process.cgroups import CGROUP_ROOT, Groups, detect
from stackd.agent.executor.process.controller import ProcessController
from stackd.agent.executor.process.host import ProcessHost
from stackd.agent.executor.process.orphans import end_ghosts
from stackd.agent.executor.process.plan.rootless import may_isolate, trouble_with_images
from stackd.base.ids import TaskId
from stackd.engine.state.values import NodeDescription, NodeTrouble
from stackd.net.ports.backend import find_publishing

log = logging.getLogger(__name__)


class ProcessExecutor:
    """Runs tasks as processes of this host. Everything lies under `state_dir`, which is made if missing; `hidden` is the
    directory no task may see (the daemon's data directory; by default `state_dir`)."""

    def __init__(self, state_dir: Path, *, hidden: Path | None = None, cgroup_root: Path = CGROUP_ROOT) -> None:
        state_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
        state_dir = state_dir.resolve()
        self._isolated = may_isolate()
        self._groups = self._detect_groups(state_dir, cgroup_root)
        self._host = ProcessHost(state_dir, hidden or state_dir, isolated=self._isolated, groups=self._groups)
        self.networks = self._host.networks
        self.volumes = ProcessVolumes(self._host)
        self.images = self._host.images
        self.migration = None

    def _detect_groups(self, state_dir: Path, cgroup_root: Path) -> Groups | None:
        if not self._isolated:
            return None
        data_id = hashlib.sha256(os.fsencode(state_dir)).hexdigest()[:12]
        return detect(f"stackd-{data_id}", cgroup_root)

    @property
    def name(self) -> str:
        return "process"

    async def start(self) -> None:
        if not self._isolated:
            log.info("no right to make namespaces: tasks are plain processes without limits, volumes, configs, mapped ports")
            trouble = await asyncio.to_thread(trouble_with_images, self._host.place)
            log.info("images without root: %s", trouble or "in user namespaces")
        elif self._groups is None:
            log.info("no writable control groups: tasks that ask for limits are refused")
        if ended := await asyncio.to_thread(end_ghosts, self._host.tasks):
            log.warning("tasks ended whose directory was removed while they ran: number=%s", ended)
        await asyncio.to_thread(self._host.images.store.sweep)
        await asyncio.to_thread(self._host.reopen)
        await self._host.resume_names()

    async def describe(self) -> NodeDescription:
        return self._host.describe()

    async def trouble(self) -> NodeTrouble | None:
        return trouble_of_host()

    async def strangers(self) -> str:
        return ""

    def controller(self, context: TaskContext) -> Controller:
        return ProcessController(self._host, context)

    async def known_tasks(self) -> tuple[TaskId, ...]:
        return self._host.task_ids()

    async def close(self) -> None:
        self._host.close()


class ProcessVolumes:
    """Named volumes of the process executor. Implements `VolumeBackend`."""

    def __init__(self, host: ProcessHost) -> None:
        self._host = host

    async def remove_volume(self, name: str) -> None:
        await asyncio.to_thread(self._host.remove_volume, name)

    async def volume_folder(self, name: str, *, make: bool = False) -> Path | None:
        return await asyncio.to_thread(self._host.volume_folder, name, make=make)


def way_of_ports() -> tuple[str, str]:
    """Which way published ports take to process tasks on this host, if the caller runs the daemon: `rules` (of the kernel),
    `relay` or `direct`; and a sentence that says why, or what it costs."""
    if not may_isolate():
        return "direct", "without root a task has no network of its own: it listens on the host's ports itself"
    found = find_publishing()
    if found.nft is None:
        return "relay", f"{found.reason}; {found.cost}"
    return "rules", "nftables forwards them"
