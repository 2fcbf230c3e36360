"""The anonymous volumes of one task's container. See `Controller` for the contract of each operation."""

from __future__ import annotations

import asyncio
import os
import posixpath
import re
from pathlib import Path

from stackd.agent.executor.base import TaskContext
from stackd.agent.executor.docker.container import TaskContainer
from stackd.agent.executor.docker.engine.records import ContainerInfo
from stackd.agent.executor.docker.host import DockerHost
from stackd.agent.executor.lifecycle import is_anonymous, kept_volume, make_way, may_keep_volumes
from stackd.engine.state.volumes.persistent_volumes import kept_volume_name

_RANDOM_NAME = re.compile(r"[0-9a-f]{64}")


class ContainerVolumes:
    def __init__(self, host: DockerHost, context: TaskContext, container: TaskContainer) -> None:
        self._host = host
        self._context = context
        self._container = container
        self._known: tuple[str, dict[str, str]] = ("", {})
        """A container's ID and its anonymous volumes, which never change."""

    async def kept_targets(self) -> tuple[str, ...]:
        if not may_keep_volumes(self._context, self._host.engine.aliases.directory):
            return ()
        return tuple(target for target, volume in (await self._anonymous()).items() if self._is_kept(target, volume))

    async def unkept(self) -> dict[str, Path]:
        directory = self._host.engine.aliases.directory
        if directory is None or self._context.assignment.is_canary:
            return {}
        volumes = await self._anonymous()
        aliased = self._host.engine.aliases.by_volume() if volumes else {}
        return {
            target: directory / volume / "_data"
            for target, volume in volumes.items()
            if _RANDOM_NAME.fullmatch(volume) and volume not in aliased and posixpath.isabs(target)
        }

    async def lacks_kept(self) -> bool:
        if self._host.adoption.store.adopted_by(self._context.id) is not None:
            return False  # it is already running
        return any(kept_volume(self._context, target, self._host.engine.aliases.directory) for target in await self.unkept())

    async def keep(self, target: str, name: str) -> None:
        volume = (await self._anonymous())[target]
        await asyncio.to_thread(self._add_alias, name, volume)

    def _add_alias(self, name: str, volume: str) -> None:
        aliases = self._host.engine.aliases
        assert aliases.directory is not None
        aliases.remove_if_dangling(name)
        older = aliases.resolve(name)
        if older == volume:
            return
        if older != name:
            make_way(aliases.directory, name, f"{name}-{older[:8]}", aliases.directory / volume)
        elif os.path.exists(aliases.directory / name):
            # Docker has that name, and may have given it to containers. This one at least stays on the disk.
            aliases.add(f"{name}-{volume[:8]}", volume)
            raise FileExistsError(f"another volume is named {name}, so this one stays as {name}-{volume[:8]}")
        aliases.add(name, volume)

    def _is_kept(self, target: str, volume: str) -> bool:
        task = self._context.assignment
        return volume == self._host.engine.aliases.resolve(kept_volume_name(task.service_id, task.service, task.slot, target))

    async def _anonymous(self) -> dict[str, str]:
        """Return Docker's name of each volume that the spec doesn't name, by its path in the container."""
        if not self._container.id or self._known[0] != self._container.id:
            container = await self._container.find()
            if container is None:
                return {}
            self.learn_from(container)
        return self._known[1]

    def learn_from(self, container: ContainerInfo) -> None:
        """Take the volumes from inspect data that is at hand, which saves a request."""
        mounts = self._context.spec.container.mounts
        named = {posixpath.normpath(mount.target) for mount in mounts if not is_anonymous(mount)}
        self._known = (container.id, {target: name for target, name in container.volumes if target not in named})
