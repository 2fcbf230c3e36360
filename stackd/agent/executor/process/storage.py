"""The disk space of tasks that run without Docker."""

from __future__ import annotations

import asyncio
import logging
import re
import threading
import time
from collections.abc import Awaitable, Callable, Container, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from msgspec.structs import replace

from stackd.agent.executor.overlays import read_overlays
from stackd.agent.executor.process.containers import REMOVED_PREFIX, TaskContainer, is_in_memory, remove_kept
from stackd.agent.executor.process.host import ProcessHost
from stackd.agent.executor.process.image_cache import names_of
from stackd.agent.executor.process.plan.build import HOST_ROOT
from stackd.agent.executor.storage import Layer, Overlay, measure_directory
from stackd.agent.executor.task_dir import TaskDirectory
from stackd.base.ids import TaskId
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.values.disks import ConsumerKind, DiskConsumer
from stackd.engine.state.values.layers import KEEP_TIME
from stackd.images.store import CLAIM_FILE
from stackd.spec.stack import TaskSpec
from stackd.util.shielding import in_thread
from stackd.util.threads import run_detached

log = logging.getLogger(__name__)

_UPPER_ON_DISK = re.compile(r"upper/\d+")


class ProcessStorage:
    """Implements `StorageBackend`."""

    def __init__(self, host: ProcessHost) -> None:
        self._host = host
        self._kept = host.kept
        self._moving = threading.Lock()
        """Keeps two threads from finishing the move of one container."""

    async def remove_layer(self, task_id: TaskId, keep_log: Callable[[], Awaitable[None]]) -> None:
        directory, images = self._host.directory(task_id), self._host.images
        await asyncio.to_thread(TaskContainer(directory).remove_own_layer)
        image, retained = images.claimed(directory.path), images.collector.retained
        if image is not None and retained is not None and retained.isdisjoint(names_of(image)):
            (directory.path / CLAIM_FILE).unlink(missing_ok=True)  # it alone protects a rollback's image from `image prune`

    async def find_layer(self, spec: TaskSpec, status: TaskStatus) -> Layer | None:
        return await asyncio.to_thread(self._find_layer, spec, status)

    def _find_layer(self, spec: TaskSpec, status: TaskStatus) -> Layer | None:
        directory = self._host.directory(status.id)
        with self._moving:
            container = TaskContainer(directory)
            container.finish_moving()
        if not container.part("home").is_dir():
            return None
        if is_in_memory(container.upper):
            log.warning("a task's files are in memory, and can't outlive it: task=%s", status.id)
            return None
        place, uppers = str(container.upper), container.targets()
        if not uppers:  # a plain process
            return Layer(place=place, overlays=(), home=str(container.part("home")))
        if (image := self._host.images.claimed(directory.path)) is not None:
            lowers = tuple(self._host.images.store.layer_dirs(image))
            return Layer(place=place, overlays=(Overlay(target="/", upper=str(uppers["/"]), lowers=lowers),))
        if (directory.path / CLAIM_FILE).exists():  # a power cut has emptied it
            return Layer(place=place, overlays=())
        for found in read_overlays(status.pid):  # the previous release's monitor has noted no targets
            if _UPPER_ON_DISK.fullmatch(found.upper):
                uppers[found.target] = container.upper / Path(found.upper).name
        root = self._host.lower_of(spec.container.image)  # each of the host's file systems has an overlay of its own
        overlays = tuple(Overlay(target=target, upper=str(upper), lowers=(root + target,)) for target, upper in uppers.items())
        return Layer(place=place, overlays=overlays, temporary=(str(container.part("tmp")),) if root == HOST_ROOT else ())

    async def set_aside(self, layer: Layer, name: str) -> Layer:
        if Path(layer.place).parent == self._kept:
            return layer
        place = await in_thread(lambda: self._move(layer, self._kept / name))
        overlays = tuple(replace(overlay, upper=str(place / Path(overlay.upper).name)) for overlay in layer.overlays)
        temporary = tuple(str(place / Path(path).name) for path in layer.temporary)
        home = str(place / "home") if layer.home else ""
        return replace(layer, place=str(place), overlays=overlays, temporary=temporary, home=home)

    def _move(self, layer: Layer, place: Path) -> Path:
        container = TaskContainer(TaskDirectory(Path(layer.place).parent))
        with self._moving:
            if container.kept is None and place.exists():  # its task has been removed since
                return place
            return container.set_aside(place, layer.overlays)

    def restore_kept(self, layers: Sequence[Layer]) -> None:
        """Delete the expired layers whose record was lost, as on a full disk, and those whose removal was interrupted."""
        known = {Path(layer.place) for layer in layers}
        in_use = {TaskContainer(self._host.directory(task_id)).kept for task_id in self._host.task_ids()}
        for place in set(self._kept.glob("*")) - known - in_use:
            with suppress(OSError):  # the next start tries again
                if place.name.startswith(REMOVED_PREFIX) or time.time_ns() - place.stat().st_mtime_ns > KEEP_TIME:
                    remove_kept(place)

    async def remove_kept(self, layer: Layer) -> None:
        await asyncio.to_thread(remove_kept, Path(layer.place))

    async def finish_removals(self, tasks: Container[TaskId]) -> None:
        """Do nothing, because the rest of a task goes with its directory."""

    async def consumers(self, services: Mapping[TaskId, str]) -> list[DiskConsumer]:
        return await asyncio.wrap_future(run_detached(lambda: list(self._measure(services)), "measure disk"))

    def _measure(self, services: Mapping[TaskId, str]) -> Iterator[DiskConsumer]:
        for task_id, service in services.items():
            directory = self._host.directory(task_id)
            container = TaskContainer(directory)
            paths = directory.layer
            if container.kept is not None:
                paths = [*container.targets().values(), container.part("tmp"), container.part("home")]
            yield from (measure_directory(ConsumerKind.SERVICE, path, service) for path in paths)
            yield measure_directory(ConsumerKind.VOLUME, container.part("volumes"), f"without a name of {service}")
        for folder in self._host.volumes.glob("[!.]*/_data"):
            yield measure_directory(ConsumerKind.VOLUME, folder, folder.parent.name)
        store, path = self._host.images.store, str(self._host.state_dir)
        images = store.list_images()
        needed = store.size_of(one.image for one in images if one.used_by or one.exited_tasks or not one.image.is_loaded)
        loaded = store.size_of(one.image for one in images) - needed
        yield DiskConsumer(kind=ConsumerKind.IMAGES, path=path, size_bytes=needed)
        yield DiskConsumer(kind=ConsumerKind.LOADED_IMAGES, path=path, size_bytes=loaded)
