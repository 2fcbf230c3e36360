"""The resource usage of one service since the leader first saw it, for its metrics. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

from stackd.api.agent.usage import TaskCounters
from stackd.base.time import SECOND


class TaskSample(NamedTuple):
    """A task's resource usage counters, and their values from `seconds` earlier if those are known."""

    now: TaskCounters
    before: TaskCounters | None
    seconds: float


@dataclass(slots=True)
class Totals:
    """A service's usage since the leader first saw it, including tasks that have ended. `memory_bytes` is the latest value, or
    None if no running task could be measured.
    """

    cpu_seconds: float = 0.0
    received_bytes: int = 0
    sent_bytes: int = 0
    restarts: int = 0
    memory_bytes: int | None = None

    def record(self, samples: Sequence[TaskSample], *, has_tasks: bool) -> None:
        """Add the `samples` of one polling interval."""
        for now, before, _ in samples:
            if before is not None:
                # A counter goes down when a process or an interface goes away.
                self.cpu_seconds += max(0, now.cpu_ns - before.cpu_ns) / SECOND
                self.received_bytes += max(0, now.received_bytes - before.received_bytes)
                self.sent_bytes += max(0, now.sent_bytes - before.sent_bytes)
        self.memory_bytes = sum(sample.now.memory_bytes for sample in samples) if samples or not has_tasks else None
