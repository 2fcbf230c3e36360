"""The audit log: events caused by users, GitOps sources and nodes, kept after they drop out of the fixed-size buffer of recent
events.

Each of these actors has its own queue, oldest first, so expiry and eviction read the heads of the queues and never the whole
log. See `design/access`.
"""

from __future__ import annotations

from typing import Protocol

import msgspec

from stackd.base.time import DAY
from stackd.engine.state.model import AuditEntry, AuditQueue, Event, Row
from stackd.engine.state.values import PrincipalKind
from stackd.engine.state.view import View

ENTRIES_MAX = 50_000
"""Maximum number of audit entries: 550 a day for 90 days, and about 8 MB of a snapshot."""

DAYS_MAX = 3650

EXPIRED_MAX = 200
"""Maximum number of expired audit log entries deleted in one transaction. Queries hide those that remain."""

MESSAGE_BYTES, SUBJECT_BYTES = 400, 160
"""Maximum sizes of an audit entry's message and subject. They bound the size of the audit log, and let all recent events be
moved to it in one Raft log entry.
"""


class RowWriter(Protocol):
    """Interface for writing records to the uncommitted cluster state. Functions that take it also take a read-only view of the
    state, which must show these writes.
    """

    def put(self, row: Row, /) -> None: ...

    def delete(self, kind: type[Row], key: str, /) -> None: ...


def is_audited(event: Event) -> bool:
    """Return True if the event records an action of a user, a git source or a node, rather than of stackd itself."""
    return event.principal.kind is not PrincipalKind.SYSTEM


def audit_events_after(view: View, seq: int) -> list[Event]:
    """Return the audit events after sequence number `seq`, oldest first, from both the long-term audit log and the buffer of
    recent events.
    """
    recent = [event for event in view.events_after(seq) if is_audited(event)]
    if seq >= view.event_seq - len(view.events):
        return recent
    cutoff = _cutoff(view)
    older = (entry.event for entry in view.audit_entries.values() if entry.event.seq > seq and entry.event.at >= cutoff)
    return [*sorted(older, key=lambda event: event.seq), *recent]


def archive(view: View, writer: RowWriter, event: Event) -> None:
    """Move an event that drops out of the buffer of recent events to the long-term audit log, if a user, git source or node
    caused it and it has not expired.

    If the log is full, the actor with the most entries loses its oldest one.
    """
    if not is_audited(event) or event.at < _cutoff(view):
        return
    queue = view.audit_queues.get(str(event.principal)) or AuditQueue(principal=event.principal)
    subject, message = _shorten(event.subject, SUBJECT_BYTES), _shorten(event.message, MESSAGE_BYTES)
    writer.put(AuditEntry(number=queue.end, event=msgspec.structs.replace(event, subject=subject, message=message)))
    writer.put(msgspec.structs.replace(queue, end=queue.end + 1))
    if len(view.audit_entries) > ENTRIES_MAX:
        _drop_oldest(writer, max(view.audit_queues.values(), key=lambda one: (one.end - one.first, one.key)), 1)


def expire(view: View, writer: RowWriter) -> None:
    """Delete audit entries that are older than the retention, at most EXPIRED_MAX of them."""
    cutoff, budget = _cutoff(view), EXPIRED_MAX
    for queue in list(view.audit_queues.values()):
        count = 0
        while count < budget and (entry := view.audit_entries.get(queue.entry_key(queue.first + count))):
            if entry.event.at >= cutoff:
                break
            count += 1
        if count:
            _drop_oldest(writer, queue, count)
            budget -= count


def _drop_oldest(writer: RowWriter, queue: AuditQueue, count: int) -> None:
    first = queue.first + count
    for number in range(queue.first, first):
        writer.delete(AuditEntry, queue.entry_key(number))
    if first < queue.end:
        writer.put(msgspec.structs.replace(queue, first=first))
    else:
        writer.delete(AuditQueue, queue.key)


def _cutoff(view: View) -> int:
    """Return the time before which audit entries have expired."""
    return view.now - view.cluster.audit_days * DAY if view.cluster is not None else 0


def _shorten(text: str, limit_bytes: int) -> str:
    """Truncate `text` to `limit_bytes` of UTF-8 by replacing its middle with an ellipsis."""
    data, half = text.encode(), (limit_bytes - len("…".encode())) // 2
    if len(data) <= limit_bytes:
        return text
    return f"{data[:half].decode(errors='ignore')}…{data[-half:].decode(errors='ignore')}"
