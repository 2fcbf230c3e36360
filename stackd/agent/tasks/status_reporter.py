"""Sends task statuses to the manager in batches, with only the newest status of each task.

The next batch accumulates while the current one is being sent, so there is no timer. Nothing is queued across sessions: at the
start of a session, `resync` determines what the manager is missing.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

import msgspec

from stackd.api.agent.messages import FromAgent, FromManager, TaskReports
from stackd.api.rpc.coalesce import CoalescingQueue
from stackd.api.rpc.stream import Stream
from stackd.base.ids import TaskId
from stackd.base.time import Instant
from stackd.engine.state.status import TaskStatus

STATUSES_PER_MESSAGE = 500
"""Maximum number of statuses in one message. The rest go into the next message."""


class StatusReporter:
    """The queue of task statuses that haven't been sent to the manager yet."""

    def __init__(self) -> None:
        self._waiting = CoalescingQueue[TaskId, TaskStatus]()

    def put(self, status: TaskStatus) -> None:
        """Queue `status`, replacing any queued status of the same task."""
        self._waiting.put(status.id, status)

    def resync(self, known: Iterable[TaskStatus], local: Mapping[TaskId, TaskStatus]) -> None:
        """Replace the queue with the `local` task statuses that differ from those that the manager reports as `known`. Called
        after each connection to a manager.
        """
        self._waiting.clear()
        for known_status in known:
            own_status = local.get(known_status.id)
            if own_status is not None and _without_manager_fields(own_status) != _without_manager_fields(known_status):
                self.put(own_status)

    async def run(self, stream: Stream[FromManager, FromAgent]) -> None:
        """Send queued statuses until the stream closes."""
        while True:
            if batch := await self._waiting.take(STATUSES_PER_MESSAGE):
                await stream.send(TaskReports(statuses=batch))


def _without_manager_fields(status: TaskStatus) -> TaskStatus:
    """Return the status without the fields that the manager sets itself."""
    times = dict.fromkeys(("at", "prepared_at", "started_at", "checked_since", "running_at"), Instant(0))
    return msgspec.structs.replace(status, reason="", **times)
