"""The disk space of containers.

Docker frees a layer only with its container. The container's anonymous volumes must outlast that until the task is removed, so
a file lists them.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Container, Iterator, Mapping
from pathlib import Path

import msgspec

from stackd.agent.executor.docker.container import TaskContainer
from stackd.agent.executor.docker.engine.client import DockerApiClient, DockerApiError
from stackd.agent.executor.docker.engine.container_config import TASK_LABEL, Body
from stackd.agent.executor.docker.engine.engine import Lane
from stackd.agent.executor.docker.engine.errors import translate_errors
from stackd.agent.executor.docker.host import DockerHost
from stackd.base.ids import TaskId
from stackd.engine.state.values.disks import ConsumerKind, DiskConsumer
from stackd.util.files import write_atomic

log = logging.getLogger(__name__)


class DockerStorage:
    """Implements `StorageBackend`."""

    def __init__(self, host: DockerHost, file: Path) -> None:
        self._host = host
        self._file = file
        self._volumes = _read(file)
        """The anonymous volumes of each task whose layer is gone."""

    async def remove_layer(self, task_id: TaskId, keep_log: Callable[[], Awaitable[None]]) -> None:
        if self._host.adoption.store.adopted_by(task_id) is not None:
            return  # Compose or Swarm has created the container, and may get it back
        if (container := await TaskContainer(self._host, task_id).find()) is None:
            return
        await keep_log()
        with translate_errors("agent.docker.remove"):
            removal = self._host.engine.submit(Lane.REMOVE, lambda client: _remove_keeping_volumes(client, container.id))
            volumes = await asyncio.wrap_future(removal)
        if volumes:
            self._volumes.setdefault(task_id, []).extend(volumes)
            self._save()  # only now may there be room for it

    async def finish_removals(self, tasks: Container[TaskId]) -> None:
        for task_id in [one for one in self._volumes if one not in tasks]:
            for name in self._volumes[task_id]:
                try:
                    await asyncio.wrap_future(self._host.engine.remove_volume(name))
                except DockerApiError as error:  # a user has mounted it meanwhile
                    log.info("keeping a removed task's anonymous volume: volume=%s reason=%s", name, error.message)
            del self._volumes[task_id]
            self._save()

    async def consumers(self, services: Mapping[TaskId, str]) -> list[DiskConsumer]:
        engine = self._host.engine
        if not engine.data_root:
            return []
        with translate_errors("agent.docker.list"):
            usage = await asyncio.wrap_future(engine.submit(Lane.PULL, lambda client: client.df()))
        return list(_consumers(usage, engine.image_root, services, self._host.images.added))

    def _save(self) -> None:
        write_atomic(self._file, msgspec.json.encode(self._volumes))


def _read(file: Path) -> dict[TaskId, list[str]]:
    try:
        return msgspec.json.decode(file.read_bytes(), type=dict[TaskId, list[str]])
    except FileNotFoundError:
        return {}
    except (OSError, ValueError, msgspec.MsgspecError) as error:
        log.warning("failed to read the list of ended tasks' anonymous volumes, so they stay: file=%s reason=%s", file, error)
        return {}


def _remove_keeping_volumes(client: DockerApiClient, container_id: str) -> list[str]:
    """Remove a stopped container, and return its anonymous volumes: those that it didn't ask for by name."""
    found = client.inspect_container(container_id)
    config = found["HostConfig"]
    named = {one.get("Source") for one in config.get("Mounts") or ()} | {one.split(":")[0] for one in config.get("Binds") or ()}
    client.remove_container(container_id)
    return [one["Name"] for one in found["Mounts"] if one["Type"] == "volume" and one["Name"] not in named]


def _consumers(usage: Body, root: str, services: Mapping[TaskId, str], added: Container[str]) -> Iterator[DiskConsumer]:
    """Convert the result of `docker system df`. `added` has the IDs of the images that stackd has fetched."""
    for one in usage.get("Containers") or ():
        service = services.get((one.get("Labels") or {}).get(TASK_LABEL, ""), "")
        kind = ConsumerKind.SERVICE if service else ConsumerKind.DOCKER
        yield DiskConsumer(kind=kind, path=root, size_bytes=one.get("SizeRw", 0), name=service)
    for one in usage.get("Volumes") or ():
        size = max(0, (one.get("UsageData") or {}).get("Size", 0))
        yield DiskConsumer(kind=ConsumerKind.VOLUME, path=one["Mountpoint"], size_bytes=size, name=one["Name"])
    foreign = sum(one["Size"] - one["SharedSize"] for one in usage.get("Images") or () if one["Id"] not in added)
    cache = sum(one["Size"] for one in usage.get("BuildCache") or () if not one.get("Shared"))
    yield DiskConsumer(kind=ConsumerKind.IMAGES, path=root, size_bytes=max(0, usage.get("LayersSize", 0) - foreign))
    yield DiskConsumer(kind=ConsumerKind.DOCKER, path=root, size_bytes=foreign + cache)
