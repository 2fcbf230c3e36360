"""Pure functions that choose which archived logs of removed tasks to delete. Pure."""

from __future__ import annotations

import heapq
from collections import defaultdict, deque
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple


class StoredLog(NamedTuple):
    """The archived log of one task. Its directory's parent holds all logs of the service."""

    removed_at: int
    size: int
    directory: Path


def logs_to_delete(logs: Iterable[StoredLog], *, removed_before: int, max_bytes: int) -> list[StoredLog]:
    """Return the logs that have expired, and those that must go for the rest to fit in `max_bytes`.

    Space is taken from the service that uses the most, oldest log first, so a service that logs a lot doesn't evict the logs of
    the others.
    """
    doomed = []
    by_service: defaultdict[Path, deque[StoredLog]] = defaultdict(deque)
    for log in sorted(logs):
        if log.removed_at < removed_before:
            doomed.append(log)
        else:
            by_service[log.directory.parent].append(log)
    largest = sorted((-sum(log.size for log in own), service) for service, own in by_service.items())
    total = -sum(size for size, _ in largest)
    while total > max_bytes:
        negative_size, service = largest[0]
        oldest = by_service[service].popleft()
        heapq.heapreplace(largest, (negative_size + oldest.size, service))
        doomed.append(oldest)
        total -= oldest.size
    return doomed
