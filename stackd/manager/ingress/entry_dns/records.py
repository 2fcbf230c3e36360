"""Updates what is stored of a DNS name from its provider's answers, and describes each change as an event. No I/O."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from msgspec.structs import replace

from stackd.base.records import Pairs
from stackd.base.time import DAY, HOUR, Duration, Instant
from stackd.engine.state.values.entry_dns import EntryName, EntryRecord
from stackd.ingress.address_records import Listing, kind_of
from stackd.manager.ingress.entry_dns.health import Address, Health

STEADY_TIME = Duration(HOUR)
"""Time after which a published address counts as free of earlier failures."""

CLEANUP_TIME = Duration(DAY)
"""Time for which a failing provider is asked to clean up a name that is no longer listed. Its zone may be gone."""


class Update(NamedTuple):
    """The new state of a name, or None to forget it, and the kinds and messages of the events that lead there."""

    row: EntryName | None
    events: Pairs = ()


def with_listing(row: EntryName, listing: Listing, listed: Mapping[str, Address], now: Instant) -> tuple[EntryName, Pairs]:
    """Return a name's state with the addresses that its provider lists, and the events for the differences.

    `listed` has the addresses that the name should follow. They become stackd's own, even if their records are there already.
    """
    known = {record.address: record for record in row.records}
    records = []
    events = []
    for address in sorted({*known, *listed}):
        judged = listed.get(address)
        record = known.get(address) or EntryRecord(address=address, node="")
        if judged is not None:
            record = replace(record, node=judged.node)
        if record.is_published != (address in listing.addresses):
            events.append(_describe_change(record, judged, is_new=address not in known))
            record = _toggled(record, judged, now)
        if record.is_published or judged is not None:
            records.append(record)
    others = tuple(address for address in listing.addresses if address not in known and address not in listed)
    return replace(row, records=tuple(records), others=others, ttl_seconds=listing.ttl_seconds), tuple(events)


def _toggled(record: EntryRecord, judged: Address | None, now: Instant) -> EntryRecord:
    if not record.is_published:
        return replace(record, is_published=True, changed_at=now)
    failures = 0
    if judged is not None and judged.health is Health.FAILED:
        failures = 1 if now - record.changed_at >= STEADY_TIME else record.failures + 1
    return replace(record, is_published=False, changed_at=now, failures=failures)


def _describe_change(record: EntryRecord, judged: Address | None, *, is_new: bool) -> tuple[str, str]:
    subject = _describe(record)
    if is_new:
        return "dns.adopted", f"{subject} exists, and now follows its node"
    if not record.is_published:
        is_fallback = judged is not None and judged.health is Health.DRAINED
        return "dns.added", f"{subject} was added{', although the node is drained' if is_fallback else ''}"
    if judged is None:
        return "dns.removed", f"{subject} was removed: it is no longer listed"
    if judged.health < Health.DRAINED:
        return "dns.removed", f"{subject} has disappeared"
    return "dns.removed", f"{subject} was removed: the node {judged.reason}"


def _describe(record: EntryRecord) -> str:
    return f"the {kind_of(record.address)} record {record.address} of {record.node}"


def after_success(row: EntryName, events: Pairs, *, is_listed: bool) -> Update:
    """Return the update after the provider has done all that was asked. That ends the care of a name that isn't listed."""
    if not is_listed:
        return Update(None, (*events, *_released(row, "the name needs an address")))
    return Update(replace(row, error="", failing_since=Instant(0), editing_until=Instant(0)), events)


def after_failure(row: EntryName, error: str, began: Instant, *, is_listed: bool, has_provider: bool) -> Update:
    """Return the update after an attempt that `began` at that time has failed."""
    since = row.failing_since or began
    if not is_listed and (not row.records or not has_provider or began - since >= CLEANUP_TIME):
        return Update(None, _released(row, error))
    events = () if row.error else (("dns.failed", error),)
    return Update(replace(row, error=error, failing_since=since, editing_until=Instant(0)), events)


def without_claim(row: EntryName) -> Update:
    """Return the update for a name that a restored cluster has taken off the list before it could edit its records."""
    return Update(None, _released(row, "it may belong to the cluster that this one was restored from"))


def _released(row: EntryName, reason: str) -> Pairs:
    return tuple(("dns.released", f"{_describe(record)} stays until you delete it: {reason}") for record in row.published)
