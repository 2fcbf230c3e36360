"""Frees the layers of ended tasks while a disk is filling, and finds out what takes the rest (design/builds).

The node acts by itself, because a manager with a full disk can't decide anything.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path

from stackd.agent.disk_usage import is_worth_reporting, largest_consumer, measure_disks
from stackd.agent.executor.image_cache import CHECK_SECONDS, INTERVAL_SECONDS, PRESSURE_PERCENT, PRESSURE_UNUSED_SECONDS
from stackd.agent.executor.storage import StorageBackend, measure_directory
from stackd.agent.layers.records import LayerRecord
from stackd.agent.node_describer import NodeDescriber
from stackd.agent.tasks.runner import TaskRunner
from stackd.agent.tasks.task_set import TaskSet
from stackd.base.errors import StackdError
from stackd.base.time import SECOND, Clock
from stackd.engine.state.values.disks import NEARLY_FULL_PERCENT, ConsumerKind, DiskConsumer, DiskUsage
from stackd.util.threads import run_detached

log = logging.getLogger(__name__)

POLL_SECONDS = 5.0

REST_FACTOR = 20
"""A pass is followed by a pause of this many times its duration, because walking large volumes loads the disk."""


class DiskKeeper:
    """Looks after the disks of one node, with or without a leader. `directories` are the daemon's own that may grow large."""

    def __init__(
        self,
        storage: StorageBackend,
        tasks: TaskSet,
        node: NodeDescriber,
        clock: Clock,
        directories: Mapping[ConsumerKind, Path],
    ) -> None:
        self._storage = storage
        self._tasks = tasks
        self._node = node
        self._clock = clock
        self._directories = directories
        self._measured: tuple[DiskUsage, ...] = ()

    async def run(self) -> None:
        """Free and measure space until cancelled. A long measurement doesn't delay the freeing."""
        async with asyncio.TaskGroup() as group:
            group.create_task(_repeat(self._free, longest_pause=CHECK_SECONDS), name="free disk space")
            group.create_task(_repeat(self._measure, longest_pause=INTERVAL_SECONDS), name="measure disk space")

    async def remove_layers(self, ended_seconds: float = 0.0) -> int:
        """If a disk is filling, remove the layers of tasks that ended at least so long ago. Return the bytes gained."""
        if self._node.disk_percent() < PRESSURE_PERCENT:
            return 0
        return await self.remove_layers_now(ended_seconds)

    async def remove_layers_now(self, ended_seconds: float = 0.0) -> int:
        """Remove those layers whatever the last measurement said, as when a build has just filled a disk."""
        before = self._used_bytes()
        for runner in self._tasks.runners():
            if await self._is_kept(runner):
                continue
            age_ns = self._clock.now() - runner.status.at  # negative if the clock was set back, which must not keep the layer
            if 0 <= age_ns < ended_seconds * SECOND:
                continue
            try:
                await runner.remove_layer(self._storage)
            except (StackdError, OSError) as error:
                log.info("failed to remove an ended task's layer: task=%s reason=%s", runner.assignment.name, error)
        return max(0, before - self._used_bytes())

    async def _is_kept(self, runner: TaskRunner) -> bool:
        """Return True if a task's container has a finding or is wanted. Only `_free_kept` may then remove it."""
        layers = self._tasks.layers
        if layers is None:
            return False
        has_data = await layers.has_data(runner.assignment.id)
        record = layers.keeper.records.of_task(runner.assignment.id)
        return has_data or (record is not None and layers.keeper.is_wanted(record))

    def _used_bytes(self) -> int:
        return sum(disk.used_bytes for disk in measure_disks(one.path for one in self._node.disks))

    async def _free(self) -> None:
        await self.remove_layers(POLL_SECONDS if self._node.disk_percent() >= NEARLY_FULL_PERCENT else PRESSURE_UNUSED_SECONDS)
        await self._storage.finish_removals(self._tasks.statuses())
        if self._node.disk_percent() >= NEARLY_FULL_PERCENT:
            await self._free_kept()

    async def _free_kept(self) -> None:
        """Remove kept containers while nothing else relieves their disk: those without a finding first, and the largest.

        One with a finding stays if a replica is to start in it again.
        """
        layers = self._tasks.layers
        if layers is None or not any(map(_is_on_full_disk, layers.keeper.expendable())):
            return
        await self.remove_layers_now()
        sizes = [(await _measure_kept(record), record) for record in layers.keeper.expendable() if record.layer.overlays]
        for _, record in sorted(sizes, key=lambda pair: (pair[1].has_finding, -pair[0].size_bytes)):
            if _is_on_full_disk(record) and record in layers.keeper.expendable():
                log.warning("removing a kept container, because its disk is nearly full: name=%s", record.report.name)
                runner = self._tasks.runner(record.task)
                if runner is not None and record.is_lent:
                    await runner.vacate()
                await layers.keeper.discard([record.report.name])
                if runner is not None and not record.is_set_aside:
                    await runner.remove_layer(self._storage)

    async def _measure(self) -> None:
        filling = tuple(disk for disk in self._node.disks if disk.is_filling)
        if is_worth_reporting(self._measured, filling):
            consumers = await self._consumers() if filling else []
            self._node.set_largest_consumers({disk.path: largest_consumer(disk, consumers) for disk in filling})
            self._measured = filling

    async def _consumers(self) -> list[DiskConsumer]:
        runners = self._tasks.runners()
        found = await self._storage.consumers({one.assignment.id: one.assignment.service for one in runners})
        for runner in runners:
            if (files := await runner.controller.log_files()) is not None:
                with suppress(FileNotFoundError):  # rotated or removed meanwhile
                    size, name = sum(file.stat().st_size for file in files.newest_first()), runner.assignment.service
                    found.append(DiskConsumer(kind=ConsumerKind.SERVICE, path=str(files.path), size_bytes=size, name=name))
        if self._tasks.layers is not None:
            readable = (record for record in self._tasks.layers.keeper.kept() if record.layer.overlays)
            found += [await _measure_kept(record) for record in readable if not record.has_task]
        for kind, path in self._directories.items():
            found.append(await asyncio.wrap_future(run_detached(partial(measure_directory, kind, path), "measure disk")))
        return found


def _is_on_full_disk(record: LayerRecord) -> bool:
    disks = measure_disks(overlay.upper for overlay in record.layer.overlays)
    return any(disk.fullest_percent >= NEARLY_FULL_PERCENT for disk in disks)


async def _measure_kept(record: LayerRecord) -> DiskConsumer:
    directory = Path(os.path.commonpath([overlay.upper for overlay in record.layer.overlays]))
    measure = partial(measure_directory, ConsumerKind.SERVICE, directory, record.report.service)
    return await asyncio.wrap_future(run_detached(measure, "measure disk"))


async def _repeat(work: Callable[[], Awaitable[None]], *, longest_pause: float) -> None:
    loop = asyncio.get_running_loop()
    while True:
        began = loop.time()
        try:
            await work()
        except (StackdError, OSError) as error:
            log.info("failed to free or measure disk space: reason=%s", error)
        except Exception:  # a bug in housekeeping must not stop the agent
            log.exception("failed to free or measure disk space")
        await asyncio.sleep(max(POLL_SECONDS, min(REST_FACTOR * (loop.time() - began), longest_pause)))
