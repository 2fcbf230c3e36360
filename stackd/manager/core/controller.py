"""The control loop behind all background work of the leader.

A controller is level-triggered: each pass reads the current state, so a missed or interrupted pass only costs time, and changes
that arrive during a pass are coalesced into one further pass. An exception never leaves a controller, so a bug in one feature
cannot stop the manager.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager

from stackd.base.errors import StackdError
from stackd.engine.state.model import Row
from stackd.engine.state.store import Changes
from stackd.engine.state.view import TABLE_OF
from stackd.manager.core.faults import FaultLog, Work, run_in_task
from stackd.util.retry import Backoff, wait_event

log = logging.getLogger(__name__)

RETRY_SECONDS = 1.0
"""Delay after a failed reconcile pass. It doubles with each further failure, up to the controller's interval or
`MAX_RETRY_SECONDS`.
"""

MAX_RETRY_SECONDS = 60.0


class Controller:
    """A Kubernetes-style control loop. It first calls `reconcile` after `delay_seconds`, then whenever a stored record of a
    type in `watches` changes, and at least every `interval_seconds`. `name` appears in logs and as a metric label.
    """

    def __init__(
        self,
        name: str,
        reconcile: Callable[[], Awaitable[None]],
        watches: tuple[type[Row], ...] = (),
        interval_seconds: float | None = None,
        *,
        delay_seconds: float = 0.0,
    ) -> None:
        self.name = name
        self.reconcile = reconcile
        self.jobs: dict[str, asyncio.Task[None]] = {}
        """The running background jobs, by key."""
        self._watches = watches
        self._tables = {TABLE_OF[kind] for kind in watches}
        self._interval_seconds = interval_seconds
        self._delay_seconds = delay_seconds
        self._due = asyncio.Event()
        self._group: asyncio.TaskGroup
        self._on_failure: Callable[[str], None] = lambda _name: None
        self._faults = FaultLog(strict=True)
        self._failed: set[Work] = set()
        """The `isolated` parts of the latest pass that have failed."""

    async def run(self, on_failure: Callable[[str], None] = lambda _name: None, faults: FaultLog | None = None) -> None:
        """Run reconcile passes until cancelled. `on_failure` is called with the controller's name for each failed pass or
        background job.

        An unexpected exception stays recorded in `faults`, and so appears in the cluster status, until the pass, or a job with
        the same key, succeeds.
        """
        self._faults = faults or FaultLog()
        self._on_failure = on_failure
        backoff = Backoff(RETRY_SECONDS, min(self._interval_seconds or MAX_RETRY_SECONDS, MAX_RETRY_SECONDS))
        await asyncio.sleep(self._delay_seconds)
        async with asyncio.TaskGroup() as self._group:
            while True:
                self._due.clear()
                earlier, self._failed = self._failed, set()
                succeeded = await self._attempt(self.reconcile, f"run the {self.name} controller")
                for unit in earlier - self._failed:
                    self._faults.clear(unit)
                if succeeded:
                    backoff.reset()
                    await wait_event(self._due, self._interval_seconds or (MAX_RETRY_SECONDS if self._failed else None))
                else:
                    await asyncio.sleep(backoff.next_delay())

    def wake(self) -> None:
        """Request another reconcile pass."""
        self._due.set()

    def notice(self, changes: Changes) -> None:
        """Request another reconcile pass if an applied Raft log entry changed a record that this controller watches."""
        if any(isinstance(row, self._watches) for row in changes.puts) or any(
            table in self._tables for table, _ in changes.deletes
        ):
            self._due.set()

    @contextmanager
    def isolated(self, action: str, subject: str) -> Iterator[None]:
        """Confine an unexpected exception in the block to the object `subject`, so that the reconcile pass goes on with the
        other objects. `action` completes the sentence "failed to ...".

        The exception is recorded until a pass ends without it. A StackdError propagates.
        """
        try:
            yield
        except Exception as error:
            if isinstance(error, StackdError) or ((task := asyncio.current_task()) is not None and task.cancelling()):
                raise
            self._on_failure(self.name)
            self._failed.add(unit := Work("controller", action, subject))
            self._faults.record(unit, error)

    def start_job(self, key: str, job: Callable[[], Awaitable[None]]) -> None:
        """Run slow work in the background, unless a job with this key is running. Call this from `reconcile`.

        Jobs are cancelled with the controller. A failed job is recorded like a failed pass, but is not retried.
        """

        async def run_job() -> None:
            await self._attempt(job, f"run the job {key} of the {self.name} controller")

        if key not in self.jobs:
            self.jobs[key] = self._group.create_task(run_job(), name=f"{self.name} {key}")
            self.jobs[key].add_done_callback(lambda _: self.jobs.pop(key))

    def keep_jobs(self, wanted: Mapping[str, Callable[[], Awaitable[None]]]) -> None:
        """Start the `wanted` jobs that aren't running, and cancel all others."""
        for key, task in self.jobs.items():
            if key not in wanted and not task.cancelling():
                task.cancel()
        for key, job in wanted.items():
            self.start_job(key, job)

    async def _attempt(self, work: Callable[[], Awaitable[None]], action: str) -> bool:
        """Run `work` and return True if it succeeded. Log and count any exception."""
        unit = Work("controller", action, self.name)
        try:
            await run_in_task(work)
        except Exception as error:
            self._on_failure(self.name)
            if isinstance(error, StackdError):
                log.info("controller failed: controller=%s code=%s reason=%s", self.name, error.code, error.message)
            else:
                self._faults.record(unit, error)
            return False
        self._faults.clear(unit)
        return True
