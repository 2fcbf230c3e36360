"""Gives a task the stopped container of its predecessor, so that a restart finds the files of the last run (design/volumes).

The predecessor is removed first, which archives its log and sets its container aside. The keeper then lends that container to
the successor. The loan is on the disk before the executor hears of it, and each step may be repeated after a kill.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable
from functools import partial
from typing import Protocol

from msgspec.structs import replace

from stackd.agent.disk_usage import measure_disks
from stackd.agent.executor.base import Controller
from stackd.agent.executor.storage import Layer
from stackd.agent.layers import stale_files
from stackd.agent.layers.records import LayerRecord
from stackd.agent.layers.unnamed_predecessors import check_nothing_is_dropped, data_of, unnamed_predecessor
from stackd.agent.layers.watcher import LayerWatcher
from stackd.agent.tasks.progress import TaskProgress
from stackd.api.agent.messages import Assignment
from stackd.base.ids import TaskId
from stackd.base.records import encode
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.task_state import TaskState, has_process, is_terminal
from stackd.engine.state.values.disks import NEARLY_FULL_PERCENT
from stackd.spec.stack import ContainerSpec
from stackd.util.shielding import in_thread

log = logging.getLogger(__name__)


class Neighbour(Protocol):
    """A task on this node, as its runner describes it."""

    @property
    def assignment(self) -> Assignment: ...

    @property
    def status(self) -> TaskStatus: ...

    @property
    def is_removed(self) -> bool: ...


class Neighbours(Protocol):
    """The node's other tasks."""

    def runner(self, task_id: TaskId) -> Neighbour | None: ...

    async def vacate(self, task_id: TaskId) -> None:
        """Remove an ended task from the host, ahead of the manager's order."""
        ...


class Succession:
    """One task's claim to an earlier container."""

    def __init__(self, task: TaskProgress, controller: Controller, layers: LayerWatcher, neighbours: Neighbours) -> None:
        self.note = ""
        """Tells the user why the task doesn't run in the container that it should."""
        self._task = task
        self._controller = controller
        self._layers = layers
        self._keeper = layers.keeper
        self._neighbours = neighbours
        self._decided_about = TaskId("")

    def is_waiting(self) -> bool:
        """Return True while the task whose container this one will take hasn't ended."""
        if not self.is_due():
            return False
        named = self._predecessor()
        record = self._keeper.records.of_task(named)
        holder = self._other_runner(record.task if record is not None and record.has_task else named)
        return holder is not None and not is_terminal(holder.status.state)

    def is_due(self) -> bool:
        """Return True if the task has a predecessor that `take_over` hasn't dealt with."""
        return self._predecessor() not in ("", self._decided_about)

    async def take_over(self) -> None:
        """Give the task its predecessor's container if it should have it. Raises TaskFault or OSError."""
        check_nothing_is_dropped(self._keeper.records.all(), self._task.assignment, self._task.spec)
        if not self.is_due() or self.is_waiting():
            return
        named = self._predecessor()
        record = self._keeper.records.of_task(named)
        if record is not None and not self._has_borrowed(record):
            record = await self._borrow(record, named)
        elif record is None and not self._has_never_been_ready(named):
            self._give_up("it no longer exists")
        if record is not None:
            await self._move_in(record, named)
        self._decided_about = named

    def _predecessor(self) -> TaskId:
        """Return the task whose container this one should take, or "". Without a leader, that is the task itself."""
        task = self._task.assignment
        if self._task.status.container_from or self._task.is_job or task.is_canary:
            return TaskId("")
        own = self._keeper.records.of_task(task.id)
        if own is not None and self._has_borrowed(own):
            return own.tasks[0]
        if own is not None and own.task == task.id and not own.has_task:
            return task.id if task.keeps_container or own.outside_data else TaskId("")
        if task.predecessor:
            return task.predecessor
        record = unnamed_predecessor(self._keeper.records.all(), task, self._task.spec)
        if record is None or (task.desired > TaskState.READY and self._is_meant_to_run(record.task)):
            return TaskId("")
        return record.task

    def _is_meant_to_run(self, task_id: TaskId) -> bool:
        other = self._other_runner(task_id)
        return other is not None and has_process(other.status.state) and other.assignment.desired <= TaskState.COMPLETE

    def _has_borrowed(self, record: LayerRecord) -> bool:
        return record.is_lent and record.task == self._task.assignment.id

    def _other_runner(self, task_id: TaskId) -> Neighbour | None:
        return None if task_id == self._task.assignment.id else self._neighbours.runner(task_id)

    def _has_never_been_ready(self, task_id: TaskId) -> bool:
        """Return True for a task that has no record because it failed at its first start, which leaves nothing to miss."""
        other = self._other_runner(task_id)
        return other is not None and not other.is_removed and not self._layers.is_watched(task_id)

    async def _borrow(self, record: LayerRecord, named: TaskId) -> LayerRecord | None:
        """Get a container from the task that has it. Return None if this task is to have a new one."""
        name = record.report.name
        if reason := await self._reason_for_new(record):
            log.info("starting a new container: task=%s reason=%s", self._task.assignment.name, reason)
            return None
        if record.has_task:
            await self._neighbours.vacate(record.task)
        lent = await self._layers.lend(name, self._task.assignment.id, named)
        if lent is None:
            self._give_up("it no longer exists" if self._keeper.records.get(name) is None else "another task has it")
        return lent

    async def _reason_for_new(self, record: LayerRecord) -> str:
        """Return why a container is replaced although its replica keeps containers, or "". Only these cases wait for a look."""
        trouble = _trouble_of(record)
        is_for_one_task = _names_its_task(self._task.spec.container) or record.generic != self._task.assignment.generic
        if data_of(record) or not (trouble or is_for_one_task):
            return ""
        if not await self._layers.is_searched(record.report.name):
            return ""
        record = self._keeper.records.get(record.report.name) or record
        if is_for_one_task and not any(folder.has_database or folder.has_uploads for folder in record.report.folders):
            return "it has another task's ID or resources"
        return "" if record.has_finding else trouble

    async def _move_in(self, record: LayerRecord, named: TaskId) -> None:
        await self._controller.remove()  # an earlier attempt may have chosen a new container
        if obstacle := await self._controller.take_over(record.layer):
            self._layers.return_unused(record)
            self._give_up(obstacle)
            return
        trouble = _trouble_of(record)
        if trouble:
            log.warning("emptying a container's /tmp and /run: task=%s reason=%s", self._task.assignment.name, trouble)
        if record.layer.overlays or record.layer.home:
            await in_thread(partial(_delete_stale_files, record.layer, is_thorough=bool(trouble)))
        status = replace(self._task.status, outside_data=data_of(record), has_other_files=record.has_other_files)
        self._task.amend(replace(status, container_from=named))

    def _give_up(self, reason: str) -> None:
        self.note = f"started in a new container instead of the previous one, because {reason}"
        log.warning("cannot start the previous container again: task=%s reason=%s", self._task.assignment.name, reason)


def needed_containers(runners: Iterable[Neighbour]) -> set[TaskId]:
    """Return the tasks whose containers the node's tasks are about to use, or would use to restart without a leader."""
    needed = set()
    for runner in runners:
        task, status = runner.assignment, runner.status
        if task.desired > TaskState.COMPLETE:
            continue
        if task.keeps_container or status.outside_data:
            needed.add(task.id)
        if task.predecessor and status.state < TaskState.STARTING:
            needed.add(task.predecessor)
        if task.copies_from and status.state < TaskState.RUNNING:
            needed.add(task.copies_from)
    return needed


def _trouble_of(record: LayerRecord) -> str:
    disks = measure_disks(overlay.upper for overlay in record.layer.overlays)
    is_full = any(disk.fullest_percent >= NEARLY_FULL_PERCENT for disk in disks)
    return record.trouble or ("its disk is nearly full" if is_full else "")


def _names_its_task(container: ContainerSpec) -> bool:
    """Return True if a container's settings have a template whose value differs for each task."""
    templates = encode((container.env, container.hostname, container.mounts))
    return b".Task.ID" in templates or b".Task.Name" in templates


def _delete_stale_files(layer: Layer, *, is_thorough: bool) -> None:
    if is_thorough:
        stale_files.empty_temporary_folders(layer)
    stale_files.delete_pid_files(layer, stale_files.THOROUGH if is_thorough else stale_files.QUICK)
