"""The looks at one task's writable layer: from when its writes count, and what they have found so far (design/volumes)."""

from __future__ import annotations

import asyncio
import logging
import time
from typing import NamedTuple

from msgspec.structs import replace

from stackd.agent.layers.records import LayerRecord
from stackd.agent.layers.scan import MAX_ENTRIES, MAX_SECONDS, Budget, Criteria, find_data
from stackd.agent.layers.start_logs import StartLogs
from stackd.api.agent.messages import Assignment
from stackd.base.time import SECOND, Duration, Instant, after
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values.layers import DataFolder, without_disposable
from stackd.util.threads import run_detached

log = logging.getLogger(__name__)

TIMEOUT_SECONDS = MAX_SECONDS + 1
"""Time after which a look on a hanging disk is abandoned."""

SETTLING_TIME = Duration(30 * SECOND)
"""Time after which a program is taken to have finished its start, if nothing has checked that it serves."""

CHECKED_SETTLING_TIME = Duration(2 * SECOND)

_NEVER = Instant(2**62)


class Look(NamedTuple):
    """All folders that deserve a warning, and the processor time that it took to find them."""

    folders: tuple[DataFolder, ...]
    is_complete: bool = False
    cpu_seconds: float = 0.0


def is_checked(assignment: Assignment, status: TaskStatus) -> bool:
    """Return True if a task becomes RUNNING only when something has checked that it serves."""
    return bool(status.check_interval_ns or assignment.awaited or assignment.ready)


def latest_serving_time(assignment: Assignment, status: TaskStatus) -> Instant:
    """Return the time by which a task serves, going by its status alone."""
    if status.state is not TaskState.RUNNING:
        return _NEVER
    return status.at if is_checked(assignment, status) else after(status.at, SETTLING_TIME)


class LayerLooks:
    """The memory of the looks at one container. Each start has its own times, because it may build its scratch files again."""

    def __init__(self) -> None:
        self._ready_at = _NEVER
        self._serving_at = _NEVER
        self._is_listening = False
        self._start_logs = StartLogs()
        self.found: tuple[DataFolder, ...] | None = None
        """The result of the last look, or None before the first."""

    def notice(self, status: TaskStatus) -> None:
        """Follow a change of the container's task."""
        if status.state < TaskState.RUNNING:
            self._ready_at = _NEVER
            self._serving_at = _NEVER
        elif status.state is TaskState.RUNNING:
            self._ready_at = min(self._ready_at, status.at)

    def note_serving(self, moment: Instant, *, is_listening: bool) -> None:
        """Note that the program has been able to take requests since a moment."""
        self._is_listening = is_listening
        self._serving_at = min(self._serving_at, moment)

    async def look(self, record: LayerRecord, task: Assignment, status: TaskStatus, entries: int = MAX_ENTRIES) -> Look:
        """Read the layer. If that fails, return what is known."""
        criteria = self._criteria(record, task, status)
        if not record.layer.overlays:  # with nothing to read, it needs no thread
            self.found = find_data((), criteria, Budget(entries)).folders
            return Look(self.found)

        def read() -> Look:
            began = time.thread_time()
            folders, is_complete = find_data(record.layer.overlays, criteria, Budget(entries))
            return Look(folders, is_complete, time.thread_time() - began)

        try:
            async with asyncio.timeout(TIMEOUT_SECONDS):
                look = await asyncio.wrap_future(run_detached(read, "look at layer"))
        except TimeoutError:
            log.warning("timed out looking at a writable layer: task=%s", task.name)
            # A hanging disk holds a thread for each look, so the next one should be late.
            return Look(without_disposable(criteria.known, criteria.disposable), cpu_seconds=TIMEOUT_SECONDS)
        except Exception:  # a bug in a guess must neither stop the agent nor give up data
            log.exception("failed to look at a writable layer: task=%s", task.name)
            return Look(without_disposable(criteria.known, criteria.disposable))
        self.found = look.folders
        return look

    def _criteria(self, record: LayerRecord, task: Assignment, status: TaskStatus) -> Criteria:
        ready_at = self._ready_at
        if record.layer.foreign_since and not status.container_from:
            ready_at = min(ready_at, after(record.layer.foreign_since, SETTLING_TIME))
        if is_checked(task, status):
            settled_at = after(ready_at, CHECKED_SETTLING_TIME)
            serving_at = min(self._serving_at, ready_at)
        else:
            settled_at = after(ready_at, SETTLING_TIME)
            serving_at = min(self._serving_at, settled_at)
            if self._is_listening:  # a program that only rests may be waiting for its database, before it sets itself up
                settled_at = min(settled_at, after(serving_at, CHECKED_SETTLING_TIME))
        if record.layer.foreign_since and not status.container_from:
            serving_at = Instant(0)  # nobody saw it get ready, and it may have had many starts
        found = record.report.folders if self.found is None else self.found
        known = tuple(dict.fromkeys(replace(folder, is_copied=False) for folder in (*found, *status.outside_data)))
        return Criteria(ready_at, settled_at, serving_at, task.disposable_paths, known, self._start_logs)
