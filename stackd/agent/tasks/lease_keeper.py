"""Stops tasks with `x-stackd.fence` when no manager has acknowledged a heartbeat for too long, and saves that deadline (the
lease) for an agent restart.
"""

from __future__ import annotations

import asyncio
import logging

from stackd.agent.tasks.lease import Lease, LeaseRecord
from stackd.agent.tasks.state_store import TaskStateStore
from stackd.agent.tasks.task_set import TaskSet
from stackd.base.ids import NodeId
from stackd.base.time import SECOND, Duration, SteadyClock

log = logging.getLogger(__name__)

POLL_INTERVAL_SECONDS = 1.0
"""Interval between checks whether the node has been cut off long enough to stop its tasks with `x-stackd.fence`. One long sleep
would not count time spent in suspend.
"""


class LeaseKeeper:
    """Stops tasks with `x-stackd.fence` when no manager has acknowledged a heartbeat for too long, so that they never run
    alongside their replacements. If no unexpired deadline is saved on disk, it stops them at once.
    """

    def __init__(self, node_id: NodeId, store: TaskStateStore, clock: SteadyClock, tasks: TaskSet) -> None:
        self._node_id = node_id
        self._store = store
        self._clock = clock
        self._tasks = tasks
        self._lease = Lease(clock.boot, store.load_lease())
        self._saved: LeaseRecord | None = None
        self._renewed = asyncio.Event()
        if not self._remaining():
            tasks.fence()

    async def run(self) -> None:
        """Stop the tasks with `x-stackd.fence` each time the node goes too long without an acknowledged heartbeat. Runs until
        cancelled.
        """
        while True:
            while remaining := self._remaining():
                seconds = remaining / SECOND
                await asyncio.sleep(min(seconds, POLL_INTERVAL_SECONDS) if self._tasks.has_tasks_to_fence else seconds)
            self._tasks.fence()
            self._renewed.clear()
            await self._renewed.wait()

    def begin_heartbeat(self) -> int:
        """Record that a heartbeat is about to be sent, and return its sequence number."""
        return self._lease.begin_heartbeat(self._clock.elapsed())

    def renew(self, heartbeat: int, duration: Duration | None = None) -> None:
        """Let tasks with `x-stackd.fence` run for another period, because a manager has acknowledged `heartbeat`. `duration`
        sets a new length for that period.
        """
        self._lease.grant(heartbeat, duration)
        self.save()
        if self._remaining():
            self._tasks.unfence()
        self._renewed.set()

    def save(self) -> None:
        """Write to disk the deadline at which tasks with `x-stackd.fence` must stop, if there are such tasks.

        A failed write is safe: after a restart the agent uses the older record, which expires sooner.
        """
        if self._lease.record == self._saved or not self._tasks.has_tasks_to_fence:
            return
        try:
            self._store.save_lease(self._lease.record)
            self._saved = self._lease.record
        except OSError as exc:
            log.warning("failed to save the node's heartbeat lease: node=%s error=%s", self._node_id, exc)

    def _remaining(self) -> Duration:
        return self._lease.remaining(self._clock.elapsed())
