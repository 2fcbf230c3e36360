"""The process executor, which needs no container runtime. Each task is a process under a monitor that outlives the daemon.

With root, every task gets its own namespaces and root file system. Without the right to create namespaces, tasks are plain
processes of the daemon's user, and settings that need isolation are rejected with a reason (see `plan`).
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
import os
from collections.abc import Collection
from pathlib import Path

from stackd.agent.executor.base import Controller, TaskContext
from stackd.agent.executor.file_changes import find_writes, take_baseline
from stackd.agent.executor.host_folders import FoundFolder, find_folder, has_files_at
from stackd.agent.executor.pid_limit import check_process_limit
from stackd.agent.executor.process.cgroups import CGROUP_ROOT, CgroupDriver, detect
from stackd.agent.executor.process.controller import ProcessController
from stackd.agent.executor.process.host import ProcessHost
from stackd.agent.executor.process.orphans import stop_orphans
from stackd.agent.executor.process.plan.build import volume_data
from stackd.agent.executor.process.plan.rootless import image_support_error, may_isolate
from stackd.agent.executor.process.storage import ProcessStorage
from stackd.agent.executor.volume_marks import has_mark, inspect_folder, write_mark
from stackd.base.ids import TaskId
from stackd.engine.state.values import NodeCondition, NodeDescription
from stackd.engine.state.values.data_identity import (
    DataIdentity,
    FoundCopy,
)
from stackd.engine.state.values.write_checks import DataBaseline, WatchedData, WriteVerdict
from stackd.net.ports.backend import detect_port_backend

log = logging.getLogger(__name__)


class ProcessExecutor:
    """Runs tasks as processes on this host.

    All state is under `state_dir`, which is created if missing. `hidden` is the daemon's data directory (by default
    `state_dir`), which no task may see.
    """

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
        self.storage = ProcessStorage(self._host)

    def _detect_groups(self, state_dir: Path, cgroup_root: Path) -> CgroupDriver | None:
        data_id = hashlib.sha256(os.fsencode(state_dir)).hexdigest()[:12]
        return detect(f"stackd-{data_id}", cgroup_root)

    @property
    def name(self) -> str:
        return "process"

    @property
    def data_directories(self) -> tuple[str, ...]:
        return (str(self._host.state_dir.parent), str(self._host.state_dir))

    async def start(self) -> None:
        if not self._isolated:
            log.info(
                "cannot create namespaces: tasks run as plain processes, without limits, volumes, configs or port mappings"
            )
            problem = await asyncio.to_thread(image_support_error, self._host.state_dir)
            log.info("rootless images: %s", problem or "supported through user namespaces")
        elif self._groups is None:
            log.info("no writable cgroups: tasks with resource limits will be rejected")
        if ended := await asyncio.to_thread(stop_orphans, self._host.tasks):
            log.warning("killed orphaned tasks whose directory had been removed: number=%s", ended)
        await asyncio.to_thread(self._host.images.store.sweep)
        await asyncio.to_thread(self._host.reopen)
        await self._host.resume_dns()
        self._host.oom_watch.start()

    async def describe(self) -> NodeDescription:
        await self._host.retry_networks()
        return self._host.describe()

    async def check_health(self) -> NodeCondition | None:
        if self._groups is not None:
            self._groups.reserve_memory()  # the host's own use changes
        return check_process_limit()

    async def orphan_warning(self) -> str:
        return ""

    def controller(self, context: TaskContext) -> Controller:
        return ProcessController(self._host, context)

    async def known_tasks(self) -> tuple[TaskId, ...]:
        return self._host.task_ids()

    async def close(self) -> None:
        self._host.close()


class ProcessVolumes:
    """Locates and deletes the named volumes of tasks that run without Docker. Implements `VolumeBackend`."""

    def __init__(self, host: ProcessHost) -> None:
        self._host = host

    @property
    def directory(self) -> str:
        return str(self._host.volumes)

    async def has_files(self, name: str, path: str) -> bool:
        return await has_files_at(await self.volume_folder(name), path)

    async def remove_volume(self, name: str) -> None:
        await asyncio.to_thread(self._host.remove_volume, name)

    async def mounted_folder(self, name: str) -> Path | None:
        return None  # no volume has a driver

    async def volume_folder(self, name: str, *, make: bool = False) -> Path | None:
        return await asyncio.to_thread(self._host.volume_folder, name, make=make)

    async def find_volumes(
        self, names: Collection[str], *, with_marked: bool = False, without: Collection[str] = ()
    ) -> list[FoundCopy]:
        def inspect() -> list[FoundCopy]:
            folders = self._host.volumes.glob("[!.]*/_data") if with_marked else ()
            marked = (folder.parent.name for folder in folders if folder.parent.name not in without and has_mark(folder))
            return [inspect_folder(name, self._host.volumes / name / "_data") for name in sorted({*names, *marked})]

        return await asyncio.to_thread(inspect)

    async def list_volumes(self) -> list[str]:
        return await asyncio.to_thread(lambda: [folder.parent.name for folder in self._host.volumes.glob("[!.]*/_data")])

    async def find_folder(self, path: str) -> FoundFolder:
        return await find_folder(path)

    async def take_baseline(self, watched: WatchedData) -> DataBaseline | None:
        return await take_baseline(self, watched)

    async def find_writes(self, baseline: DataBaseline) -> WriteVerdict:
        return await find_writes(self, baseline)

    async def mark_volume(self, name: str, mark: DataIdentity) -> None:
        await asyncio.to_thread(write_mark, volume_data(self._host.volumes, name), mark)


def detect_port_mode() -> tuple[str, str]:
    """Return how published ports would reach tasks run without Docker if the current user ran the daemon, and an explanation.

    The mode is `rules` (nftables), `relay` (a userspace proxy) or `direct` (tasks bind the host's ports themselves).
    """
    if not may_isolate():
        return "direct", "without root, tasks have no network namespace and listen directly on the host's ports"
    found = detect_port_backend()
    if found.nft is None:
        return "relay", f"{found.reason}; {found.limitations}"
    found.nft.close()
    return "rules", "forwarded by nftables"
