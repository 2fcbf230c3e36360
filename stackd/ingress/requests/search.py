"""The search through a node's files for the newest requests that pass a filter."""

from __future__ import annotations

from collections.abc import Iterable
from operator import attrgetter

from stackd.ingress.requests.records import Gap, Gaps, KeptRequest, NodeRequests, RequestFilter
from stackd.ingress.requests.store import Segment


def search(segments: Iterable[Segment], known_gaps: Iterable[Gap], wanted: RequestFilter) -> NodeRequests:
    """Read the newest files first, and stop when the rest can't change the result. Raises OSError."""
    gaps = Gaps()
    for gap in filter(wanted.may_lack, known_gaps):
        gaps.add(gap)
    found: list[KeptRequest] = []
    kept = wanted.limit + 1  # one more tells that there are more
    for segment in sorted(segments, key=attrgetter("written_at"), reverse=True):
        if segment.written_at < wanted.since or (len(found) == kept and segment.written_at < found[0].at):
            break
        is_covered = wanted.covers_stack(segment.stack)
        if not is_covered and segment.stack:  # the files without a stack have the gaps that concern all
            continue
        for record in segment.read():
            if isinstance(record, Gap):
                if wanted.may_lack(record):
                    gaps.add(record)
            elif is_covered and wanted.matches(record):
                found.append(record)
        found.sort(key=attrgetter("at"))
        del found[:-kept]
    has_more = len(found) == kept
    return NodeRequests(requests=tuple(found[has_more:]), has_more=has_more, gaps=gaps.all())
