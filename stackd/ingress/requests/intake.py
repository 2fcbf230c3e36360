"""The choice of the lines that are kept. No I/O."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field

from stackd.base.time import MINUTE, Instant
from stackd.ingress.requests.owners import Owners, RouteOwner
from stackd.ingress.requests.proxy_lines import ProxyLine
from stackd.ingress.requests.records import PER_MINUTE, Gap, GapCause, KeptRequest


@dataclass
class Batch:
    """The requests to store, by stack, and those that were too many."""

    failed_and_slow: defaultdict[str, list[KeptRequest]] = field(default_factory=lambda: defaultdict(list))
    ordinary: defaultdict[str, list[KeptRequest]] = field(default_factory=lambda: defaultdict(list))
    gaps: list[Gap] = field(default_factory=list)


class Intake:
    """Limits each service to PER_MINUTE requests of one status, so that a flood leaves room for its own beginning and for rare
    errors. With the access log on, only the size of the store limits them.
    """

    def __init__(self) -> None:
        self._minute = 0
        self._counts = Counter[tuple[str, int]]()

    def sort(self, lines: Iterable[ProxyLine], owners: Owners, now: Instant, *, keeps_all: bool) -> Batch:
        if now // MINUTE != self._minute:
            self._minute = now // MINUTE
            self._counts.clear()
        batch = Batch()
        dropped = defaultdict[RouteOwner, list[Instant]](list)
        for line in lines:
            owner = owners.of(line)
            if not line.is_failed_or_slow:
                if keeps_all:
                    batch.ordinary[owner.stack].append(owners.describe(line))
                continue
            key = owner.service, line.sent_status
            self._counts[key] += 1
            if keeps_all or self._counts[key] <= PER_MINUTE:
                batch.failed_and_slow[owner.stack].append(owners.describe(line))
            else:
                dropped[owner].append(line.at)
        for owner, times in dropped.items():
            batch.gaps.append(gap_of(GapCause.TOO_MANY, owner.stack, owner.service, times))
        return batch


def gap_of(cause: GapCause, stack: str, service: str | None, times: list[Instant]) -> Gap:
    """Return the gap that the requests with these times of arrival leave."""
    return Gap(cause=cause, stack=stack, service=service, since=min(times), until=max(times), count=len(times))
