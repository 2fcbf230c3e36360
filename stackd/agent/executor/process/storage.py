"""The disk space of tasks that run without Docker."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Container, Iterator, Mapping

from stackd.agent.executor.process.host import ProcessHost
from stackd.agent.executor.process.image_cache import names_of
from stackd.agent.executor.storage import measure_directory
from stackd.base.ids import TaskId
from stackd.engine.state.values.disks import ConsumerKind, DiskConsumer
from stackd.images.store import CLAIM_FILE
from stackd.util.threads import run_detached


class ProcessStorage:
    """Implements `StorageBackend`."""

    def __init__(self, host: ProcessHost) -> None:
        self._host = host

    async def remove_layer(self, task_id: TaskId, keep_log: Callable[[], Awaitable[None]]) -> None:
        directory, images = self._host.directory(task_id), self._host.images
        await asyncio.to_thread(directory.remove_layer)
        image, retained = images.claimed(directory.path), images.collector.retained
        if image is not None and retained is not None and retained.isdisjoint(names_of(image)):
            (directory.path / CLAIM_FILE).unlink(missing_ok=True)  # it alone protects a rollback's image from `image prune`

    async def finish_removals(self, tasks: Container[TaskId]) -> None:
        """Do nothing, because the rest of a task goes with its directory."""

    async def consumers(self, services: Mapping[TaskId, str]) -> list[DiskConsumer]:
        return await asyncio.wrap_future(run_detached(lambda: list(self._measure(services)), "measure disk"))

    def _measure(self, services: Mapping[TaskId, str]) -> Iterator[DiskConsumer]:
        for task_id, service in services.items():
            directory = self._host.directory(task_id)
            yield from (measure_directory(ConsumerKind.SERVICE, path, service) for path in directory.layer)
            yield measure_directory(ConsumerKind.VOLUME, directory.path / "volumes", f"without a name of {service}")
        for folder in self._host.volumes.glob("[!.]*/_data"):
            yield measure_directory(ConsumerKind.VOLUME, folder, folder.parent.name)
        store, path = self._host.images.store, str(self._host.state_dir)
        images = store.list_images()
        needed = store.size_of(one.image for one in images if one.used_by or one.exited_tasks or not one.image.is_loaded)
        loaded = store.size_of(one.image for one in images) - needed
        yield DiskConsumer(kind=ConsumerKind.IMAGES, path=path, size_bytes=needed)
        yield DiskConsumer(kind=ConsumerKind.LOADED_IMAGES, path=path, size_bytes=loaded)
