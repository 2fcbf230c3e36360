"""The unexpected exceptions ("faults") that this manager has caught instead of crashing. Each one is logged, counted and shown
as a problem in the cluster status.

Faults are kept in memory and not replicated, because another leader may run a version that does not have them. A fault ends
when the same work succeeds or the stored record that it concerns is deleted. A fault that concerns no record also ends when it
has not recurred for a while.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import NamedTuple

from stackd.base.errors import StackdError
from stackd.base.time import MINUTE, Instant
from stackd.engine.state.faults import describe_fault
from stackd.engine.state.model import Row
from stackd.engine.state.view import TABLE_OF, View
from stackd.util.retry import Backoff

log = logging.getLogger(__name__)


FAULTS_MAX = 1_000
"""Maximum number of internal errors that are kept. A further one replaces the one that has not recurred for the longest
time.
"""

EXPIRY_NS = 15 * MINUTE
"""Time after its last occurrence at which an internal error is forgotten, if it concerns no stored record."""

RETRY_SECONDS, MAX_RETRY_SECONDS = 1.0, 60.0
"""First and longest delay before failed background work is started again."""


class Work(NamedTuple):
    """Identifies an operation of the manager, such as sending one task to its node, so that an unexpected exception in it can
    be recorded and later cleared.

    `area` is the metric label. `action` completes the sentence "failed to ...". `subject` is the name of the affected object,
    and `row` is that object's type and key if it is in the cluster state.
    """

    area: str
    action: str
    subject: str
    row: tuple[type[Row], str] | None = None


@dataclass(frozen=True, slots=True)
class Fault:
    """An unexpected exception that the manager caught in one operation (`work`), with the times of the first and the latest
    failure.
    """

    work: Work
    error: str
    since: Instant
    at: Instant


class FaultLog:
    """The unexpected exceptions that one manager has caught and that the cluster status still reports. `count` is called with
    the affected subsystem's name for each failure, to update a metric.

    With `strict`, exceptions are re-raised instead of recorded, so that a simulation fails on them.
    """

    def __init__(
        self,
        now: Callable[[], Instant] = lambda: Instant(0),
        count: Callable[[str], None] = lambda _area: None,
        *,
        strict: bool = False,
    ) -> None:
        self._now = now
        self._count = count
        self._strict = strict
        self._faults: dict[Work, Fault] = {}

    def record(self, work: Work, error: Exception | str) -> str:
        """Record an unexpected error in one of the manager's operations, and return the error's description. A repeat of the
        same error is counted but not logged again.
        """
        if self._strict and isinstance(error, Exception):
            raise error
        text, cause = (error, None) if isinstance(error, str) else (describe_fault(error), error)
        known, now = self._faults.pop(work, None), self._now()
        self._faults[work] = Fault(work, text, known.since if known is not None else now, now)
        if len(self._faults) > FAULTS_MAX:
            del self._faults[next(iter(self._faults))]
        self._count(work.area)
        if known is None or known.error != text:
            log.error("internal error, failed to %s: area=%s error=%s", work.action, work.area, text, exc_info=cause)
        return text

    def clear(self, work: Work) -> None:
        """Forget the recorded internal error, if any, of work that has now succeeded."""
        if self._faults:
            self._faults.pop(work, None)

    def attempt[T](self, work: Work, compute: Callable[[], T], instead: Callable[[str], T]) -> T:
        """Return the result of `compute`. If it raises, record the error and return the fallback that `instead` builds from its
        description.
        """
        try:
            result = compute()
        except Exception as error:
            return instead(self.record(work, error))
        self.clear(work)
        return result

    async def keep_running(self, work: Work, run: Callable[[], Awaitable[None]]) -> None:
        """Await `run`, and start it again after an unexpected exception. A StackdError is deliberate and propagates."""
        backoff = Backoff(RETRY_SECONDS, MAX_RETRY_SECONDS)
        while True:
            try:
                await run_in_task(run)
                return
            except Exception as error:
                if isinstance(error, StackdError) or (isinstance(error, ExceptionGroup) and error.subgroup(StackdError)):
                    raise
                self.record(work, error)
            await asyncio.sleep(backoff.next_delay())

    def current(self, view: View) -> list[Fault]:
        """Return the recorded internal errors that are still active."""
        self._faults = {work: fault for work, fault in self._faults.items() if self._is_current(view, fault)}
        return list(self._faults.values())

    def _is_current(self, view: View, fault: Fault) -> bool:
        if fault.work.row is None:
            return self._now() - fault.at < EXPIRY_NS
        kind, key = fault.work.row
        return key in getattr(view, TABLE_OF[kind])


async def run_in_task(work: Callable[[], Awaitable[None]]) -> None:
    """Await `work` for a caller that catches its exceptions, without letting an error during cleanup swallow a cancellation.

    `work` gets its own task, because a TaskGroup that fails in it may leave `cancelling()` set.
    """
    try:
        await asyncio.ensure_future(work())
    except Exception as error:
        if (task := asyncio.current_task()) is not None and task.cancelling():
            raise asyncio.CancelledError from error
        raise
