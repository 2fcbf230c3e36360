"""The process executor: tasks are child processes, each held by a monitor that outlives the daemon. Needs no engine.

As root every task has namespaces and a file tree of its own. As a normal user (or as a root who may not make namespaces)
tasks are plain processes of that user, and what would need more is refused with a reason (see spec.py).
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
import os
from collections.abc import Callable, Sequence
from pathlib import Path

from stackd.agent.executor.base import Controller, TaskContext
from stackd.agent.executor.pid_limit import trouble_of_host
from stackd.agent.executor.process.cgroups import CGROUP_ROOT, Groups, detect
from stackd.agent.executor.process.controller import ProcessController
from stackd.agent.executor.process.host import ProcessHost
from stackd.agent.executor.process.orphans import end_ghosts
from stackd.agent.executor.process.plan.rootless import may_isolate, trouble_with_images
from stackd.agent.executor.pushed_images import PushedImages
from stackd.api.control.swarm_migration import SwarmRequest, SwarmView
from stackd.base.ids import TaskId
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.values import Attachment, NodeDescription, NodeTrouble, PushedImage
from stackd.images.logins import Logins
from stackd.net.desired_state import NetworkSight, NodeNetworks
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

    async def remove_volume(self, name: str) -> None:
        await asyncio.to_thread(self._host.remove_volume, name)

    async def volume_folder(self, name: str, *, make: bool = False) -> Path | None:
        return await asyncio.to_thread(self._host.volume_folder, name, make=make)

    @property
    def mended(self) -> int:
        return self._host.networks.mended

    def heed_networks(self, message: NodeNetworks) -> None:
        self._host.networks.heed(message)

    def tell_of_guests(self, report: Callable[[TaskStatus], None]) -> None:
        """There are none: a process that is no task has the host's network."""

    async def look_at_networks(self) -> tuple[NetworkSight, ...]:
        return await self._host.networks.sights()

    @property
    def logins(self) -> Logins:
        return self._host.images.logins

    @property
    def pushed(self) -> PushedImages:
        return self._host.images.pushed

    async def take(self, image: PushedImage) -> None:
        await self._host.images.take(image)

    def connect_proxy(self, attachments: Sequence[Attachment]) -> Path | None:
        return self._host.networks.connect_proxy(attachments)

    async def settle_networks(self) -> None:
        await self._host.networks.settle()

    async def take_step(self, asked: SwarmRequest) -> SwarmView:
        raise NotImplementedError  # its nodes don't have the feature

    def stands_in_for(self, service: str) -> bool:
        return False

    async def close(self) -> None:
        self._host.close()


def way_of_ports() -> tuple[str, str]:
    """Which way published ports take to process tasks on this host, if the caller runs the daemon: `rules` (of the kernel),
    `relay` or `direct`; and a sentence that says why, or what it costs."""
    if not may_isolate():
        return "direct", "without root a task has no network of its own: it listens on the host's ports itself"
    found = find_publishing()
    if found.nft is None:
        return "relay", f"{found.reason}; {found.cost}"
    return "rules", "nftables forwards them"
