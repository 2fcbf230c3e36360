"""Holds what a node has found in writable layers, and keeps containers beyond their tasks.

A container that is *wanted* stays without a limit: the leader holds it, or a task on this node is about to use it. Any other
stays for a while if it has a finding, and otherwise goes with its task.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable, Collection, Iterable, Set

from msgspec.structs import replace

from stackd.agent.executor.monitor.disk import is_disk_full
from stackd.agent.executor.storage import Layer, StorageBackend
from stackd.agent.layers.records import LayerRecord, LayerRecords
from stackd.agent.layers.retention import surplus, to_report
from stackd.agent.layers.unnamed_predecessors import superseded_by
from stackd.base.errors import Retry, StackdError
from stackd.base.ids import TaskId
from stackd.base.time import Clock, Instant
from stackd.engine.state.values.layers import DataFolder, LayerReport
from stackd.util.retry import wait_event

log = logging.getLogger(__name__)

EXPIRY_SECONDS = 300.0

MAX_EARLIER_TASKS = 16


class LayerKeeper:
    """The layers of one node, with or without a leader. `publish` is called with each new report."""

    def __init__(
        self, storage: StorageBackend, records: LayerRecords, clock: Clock, publish: Callable[[tuple[LayerReport, ...]], None]
    ) -> None:
        self.records = records
        self.needed: Callable[[], Set[TaskId]] = frozenset
        """Returns the tasks whose containers the node's own tasks are about to use."""
        self._storage = storage
        self._clock = clock
        self._publish = publish
        self._published: tuple[LayerReport, ...] = ()
        self._held = frozenset(record.task for record in records.all() if record.is_held)
        self._changing = asyncio.Lock()
        """Keeps a container from being set aside, lent and released at once."""
        self._due = asyncio.Event()
        storage.restore_kept([record.layer for record in records.all() if record.is_set_aside])
        for record in records.all():
            if not record.has_task and not record.report.ended_at:  # the last daemon didn't get to its last look
                records.put(replace(record, report=replace(record.report, ended_at=clock.now())))
        self._report()

    def kept(self) -> list[LayerRecord]:
        """Return the ended containers that are kept for their files, or that have outlasted their tasks."""
        ended = (record for record in self.records.all() if record.report.ended_at)
        return [record for record in ended if record.has_finding or not record.has_task]

    def expendable(self) -> list[LayerRecord]:
        """Return the kept containers that a full disk may cost: all but the wanted ones that may have files to lose."""
        return [record for record in self.records.all() if record.report.ended_at and self._is_expendable(record)]

    def _is_expendable(self, record: LayerRecord) -> bool:
        if self.is_wanted(record):
            return record.is_searched and not record.has_finding
        return record.has_finding or record.is_set_aside

    def is_wanted(self, record: LayerRecord) -> bool:
        return record.is_held or self._is_among(record, self.needed())

    def _is_among(self, record: LayerRecord, tasks: Set[TaskId]) -> bool:
        """Return True if a container is the last one of any of these tasks."""
        return any(self.records.of_task(task_id) == record for task_id in record.tasks if task_id in tasks)

    async def run(self) -> None:
        """Release the containers that aren't worth keeping, and forget those that a user has removed, until cancelled."""
        now = asyncio.get_running_loop().time
        routine_at = now() + EXPIRY_SECONDS
        while True:
            await wait_event(self._due, routine_at - now())
            self._due.clear()
            if now() >= routine_at:
                routine_at = now() + EXPIRY_SECONDS
                self.records.save_again()
                await self._forget_removed()
            await self.release_surplus()

    async def _forget_removed(self) -> None:
        """Forget the containers whose files are gone. A wanted one stays, because its disk may only be mounted late."""
        async with self._changing:
            for record in self.records.all():
                if _is_gone(record.layer) and not record.is_lent and not self.is_wanted(record):
                    await self._delete(record)

    def reconsider(self) -> None:
        """Look for containers to release, because fewer may be wanted."""
        self._due.set()

    def hold(self, tasks: Iterable[TaskId]) -> None:
        """Replace the list of the tasks whose containers the leader holds."""
        self._held = frozenset(tasks)
        self._mark_held()
        self.reconsider()

    def _mark_held(self) -> None:
        for record in self.records.all():
            is_held = self._is_among(record, self._held)
            if is_held != record.is_held:
                self.records.put(replace(record, is_held=is_held, held_until=self._clock.now()))

    def add(self, record: LayerRecord) -> None:
        """Store the record of a new container."""
        self.records.put(replace(record, is_held=record.is_held or record.task in self._held))
        if record.task in self._held:
            self._mark_held()  # an earlier container of the same task no longer is
        for outdated in superseded_by(record, self.records.all()):
            self.records.put(replace(outdated, replica=""))

    def update(self, report: LayerReport) -> None:
        """Store the result of a look."""
        record = self.records.get(report.name)
        if record is not None and record.report != report:
            self.records.put(replace(record, report=report))
            if report.folders or record.report.folders:
                self._report()

    def end(self, name: str, folders: tuple[DataFolder, ...], *, is_searched: bool) -> None:
        """Store the result of the last look at an ended task's container."""
        if (record := self.records.get(name)) is not None:
            report = replace(record.report, ended_at=self._clock.now(), folders=folders)
            self.records.put(replace(record, report=report, is_searched=is_searched))
            self._report()

    def clear_finding(self, name: str) -> None:
        """Note that none of a container's files matter any more."""
        if (record := self.records.get(name)) is not None and record.has_finding:
            self.records.put(replace(record, report=replace(record.report, folders=()), outside_data=(), has_other_files=False))
            self._report()

    def mark_copied(self, name: str, paths: Collection[str]) -> None:
        """Note that a user has got all files of these folders."""
        if (record := self.records.get(name)) is None:
            return
        folders = []
        for folder in record.report.folders:
            is_copied = folder.is_copied or folder.path in paths
            folders.append(replace(folder, is_copied=is_copied))
        self.update(replace(record.report, folders=tuple(folders)))

    async def set_aside(self, name: str) -> None:
        """Spare a container when its task is removed. Raises StackdError or OSError if that is worth another try."""
        async with self._changing:
            if (record := self.records.get(name)) is None or record.is_set_aside:
                return
            try:
                layer = await self._storage.set_aside(record.layer, name)
            except (StackdError, OSError) as error:
                if is_disk_full(error) or (isinstance(error, StackdError) and error.retry is not Retry.NEVER):
                    raise
                log.warning("failed to keep a container beyond its task: name=%s reason=%s", name, error)
                await self._delete(record)
            else:
                self.records.put(replace(self.records.get(name) or record, layer=layer, is_set_aside=True, is_lent=True))

    async def lend(self, name: str, task_id: TaskId, named: TaskId) -> LayerRecord | None:
        """Give a container to a task that knows it by the task `named`. Return None if it isn't set aside and free."""
        async with self._changing:
            record = self.records.get(name)
            if record is None or record.has_task:
                return None
            earlier = (named, *record.tasks[-MAX_EARLIER_TASKS:])
            report = replace(record.report, ended_at=Instant(0))
            lent = replace(record, task=task_id, earlier_tasks=earlier, is_lent=True, is_searched=False, report=report)
            self.records.put(lent)
            self._report()
            return lent

    def take_back_unused(self, name: str) -> None:
        """Undo `lend`."""
        if (record := self.records.get(name)) is not None:
            report = replace(record.report, ended_at=self._clock.now())
            self.records.put(replace(record, task=record.earlier_tasks[-1], is_lent=False, report=report))
            self._report()
            self.reconsider()

    def forget_task(self, name: str) -> None:
        """Note that a container's task is gone from the host. Unless it was set aside, so is the container."""
        if (record := self.records.get(name)) is None:
            return
        if record.is_set_aside:
            self.records.put(replace(record, is_lent=False))
            self.reconsider()
        else:
            self.records.delete(name)
            self._report()

    async def release(self, names: Iterable[str]) -> None:
        """Stop keeping containers for their files. One that is wanted stays for that, and one that has a task goes with it."""
        for name in list(names):
            async with self._changing:
                if (record := self.records.get(name)) is None:
                    continue
                if record.has_task or self.is_wanted(record):
                    self.clear_finding(name)
                else:
                    await self._delete(record)

    async def discard(self, names: Iterable[str]) -> None:
        """Delete `expendable` containers, even held ones. One that has a task goes with it."""
        for name in list(names):
            async with self._changing:
                record = self.records.get(name)
                if record is not None and not record.is_lent and record in self.expendable():
                    await self._delete(record)

    async def release_surplus(self) -> None:
        spare = [record for record in self.kept() if not self.is_wanted(record)]
        empty = [record.report.name for record in spare if not record.has_finding]
        found = [record for record in spare if record.has_finding]
        held_until = {record.report.name: record.held_until for record in found}
        for name in (*empty, *surplus((record.report for record in found), self._clock.now(), held_until)):
            record = self.records.get(name)
            if record is not None and record.report.ended_at and not self.is_wanted(record):  # it may be in use by now
                await self.release([name])

    async def release_all(self) -> None:
        """Delete every container without a task, even one whose last look is still to come."""
        self.hold(())
        await self.release(record.report.name for record in self.records.all())

    async def release_users_of(self, volumes: Collection[str]) -> None:
        """Release the containers that would keep Docker from deleting these volumes."""
        await self.discard(record.report.name for record in self.records.all() if set(record.layer.volumes) & set(volumes))

    async def _delete(self, record: LayerRecord) -> None:
        name = record.report.name
        try:
            if record.is_set_aside:
                await self._storage.remove_kept(record.layer)
        except (StackdError, OSError) as error:
            log.warning("failed to remove a kept container: name=%s reason=%s", name, error)
            return
        self.records.delete(name)
        if record.report.folders:
            log.info("no longer keeping files outside volumes: name=%s service=%s", name, record.report.service)
            self._report()

    def _report(self) -> None:
        report = to_report(replace(record.report, task_id=record.task) for record in self.records.all())
        if report != self._published:
            self._published = report
            self._publish(report)


def _is_gone(layer: Layer) -> bool:
    """Return True if a layer's files are known to have been deleted."""
    return bool(layer.overlays) and not os.path.exists(layer.overlays[0].upper)
