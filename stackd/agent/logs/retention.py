"""Pure functions that choose which archived logs of removed tasks to delete. Pure."""

from __future__ import annotations

import heapq
from collections import Counter, defaultdict, deque
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

CRASH_LOGS_KEPT = 20
"""Number of a service's latest crashes whose logs compete for space with those of other services."""


class StoredLog(NamedTuple):
    """The archived log of one task. Its directory's parent holds all logs of the service."""

    removed_at: int
    size: int
    directory: Path
    has_crashed: bool = False


def logs_to_delete(logs: Iterable[StoredLog], *, removed_before: int, max_bytes: int) -> list[StoredLog]:
    """Return the logs that have expired, and those that must go for the rest to fit in `max_bytes`.

    Space is taken first from crash loops, and then from the service that uses the most, oldest log first. So a service that
    crashes or logs a lot doesn't evict the logs of the others.
    """
    ordered = sorted(logs)
    doomed = [log for log in ordered if log.removed_at < removed_before]
    recent = ordered[len(doomed) :]
    total = sum(log.size for log in recent)
    later_crashes = Counter(log.directory.parent for log in recent if log.has_crashed)
    by_service: defaultdict[Path, deque[StoredLog]] = defaultdict(deque)
    for log in recent:
        service = log.directory.parent
        later_crashes[service] -= log.has_crashed
        if total > max_bytes and log.has_crashed and later_crashes[service] >= CRASH_LOGS_KEPT:
            doomed.append(log)
            total -= log.size
        else:
            by_service[service].append(log)
    largest = sorted((-sum(log.size for log in own), service) for service, own in by_service.items())
    while total > max_bytes:
        negative_size, service = largest[0]
        oldest = by_service[service].popleft()
        heapq.heapreplace(largest, (negative_size + oldest.size, service))
        doomed.append(oldest)
        total -= oldest.size
    return doomed
