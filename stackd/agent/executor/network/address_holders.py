"""Lets only one of a node's tasks at a time have an overlay address, which a member passes on to its successor. No I/O."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable

from stackd.agent.executor.task_dir import TaskRecord
from stackd.base.ids import NetworkId, TaskId

_Address = tuple[NetworkId, str]


class AddressHolders:
    """The task that holds each overlay address, and the prepared tasks that wait for one. Thread-safe."""

    def __init__(self, is_alive: Callable[[TaskRecord], bool]) -> None:
        self._is_alive = is_alive
        self._lock = threading.Lock()
        self._holders: dict[_Address, TaskId] = {}
        self._records: dict[TaskId, TaskRecord] = {}
        self._waiting: dict[TaskId, TaskRecord] = {}

    def take(self, task_id: TaskId, record: TaskRecord) -> bool:
        """Give a task its addresses and return True, unless another live task has one of them. The task then waits."""
        with self._lock:
            rivals = {self._holders.get(address, task_id) for address in _addresses(record)} - {task_id}
            if any(self._is_alive(self._records[rival]) for rival in rivals):
                self._waiting[task_id] = record
                return False
            self._release(task_id)
            self._records[task_id] = record
            self._holders.update(dict.fromkeys(_addresses(record), task_id))
            return True

    def restore(self, tasks: Iterable[tuple[TaskId, TaskRecord, bool]]) -> list[tuple[TaskId, TaskRecord, bool]]:
        """Return those of the tasks from before a daemon's restart that hold their addresses. Each comes with a flag that says
        if it serves. Such a task goes first, and then the older one.
        """
        given = list(tasks)
        ordered = sorted(given, key=lambda task: (not task[2], _start_time(task[1])))
        holding = {task_id for task_id, record, _ in ordered if self.take(task_id, record)}
        return [task for task in given if task[0] in holding]

    def waiting_record(self, task_id: TaskId) -> TaskRecord | None:
        """Return the record of a task that had to wait and isn't connected yet, or None."""
        return self._waiting.get(task_id)

    def stop_waiting(self, task_id: TaskId) -> None:
        self._waiting.pop(task_id, None)

    def forget(self, task_id: TaskId) -> None:
        with self._lock:
            self.stop_waiting(task_id)
            self._release(task_id)

    def _release(self, task_id: TaskId) -> None:
        if (record := self._records.pop(task_id, None)) is None:
            return
        for address in _addresses(record):
            if self._holders.get(address) == task_id:
                del self._holders[address]


def _addresses(record: TaskRecord) -> set[_Address]:
    return {(attachment.network, attachment.v4 or attachment.v6) for attachment in record.attachments}


def _start_time(record: TaskRecord) -> int:
    """Return the clock tick at which a task's first process started, or 0 if its stored record doesn't say."""
    return int(record.init.split()[1]) if record.init else 0
