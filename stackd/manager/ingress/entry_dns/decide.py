"""Decides which addresses to add to a DNS name, and which to remove. No I/O.

Only addresses that stackd has recorded as its own are removed, and only while one that can take their visitors stays. That
one must be published already, so that a failed addition can't leave the name empty.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from stackd.base.time import MINUTE, SECOND, Duration
from stackd.engine.state.values.entry_dns import EntryName, EntryRecord
from stackd.ingress.address_records import AddressEdit, kind_of
from stackd.manager.ingress.entry_dns.health import Address, Health

START_TIME = Duration(5 * SECOND)
"""Time for which a node must have worked before it is added. A new entry node's proxy needs it to start, or to fail."""

RETURN_TIMES = (START_TIME, Duration(MINUTE), Duration(2 * MINUTE), Duration(4 * MINUTE))
"""The same by the number of its failures in a row, so that a flapping node stays out."""

_REPLACED_BY = {Health.DRAINED: Health.SERVING, Health.FAILED: Health.DRAINED}
"""The worst health of an address for which one of this health is withdrawn. If all have failed, the leader may be wrong."""


def decide_edit(row: EntryName, addresses: Mapping[str, Address], *, is_listed: bool) -> AddressEdit | None:
    """Return the next change of a name's records, or None. `addresses` are those of the entry nodes."""
    present = {*row.others, *(record.address for record in row.published)}
    listed = addresses if is_listed else {}
    published = {address: listed[address] for address in present & listed.keys()}

    remaining = set(present)
    for record in sorted(row.published, key=lambda record: _health_of(record, addresses), reverse=True):
        remaining.remove(record.address)
        if not _may_remove(record.address, published, remaining):
            remaining.add(record.address)

    absent = [record for record in row.records if record.address in listed and record.address not in present]
    add = [record.address for record in absent if _may_add(record, listed, published)]
    if not add and remaining == present:
        return None
    return AddressEdit(expected=tuple(sorted(present)), add=tuple(add), remove=tuple(sorted(present - remaining)))


def can_replace(substitute: str, address: str) -> bool:
    """Return True if the visitors of an address can use another. Clients with IPv6 reach IPv4, but not the other way round."""
    return kind_of(substitute) == "A" or kind_of(address) == "AAAA"


def _health_of(record: EntryRecord, addresses: Mapping[str, Address]) -> Health:
    return addresses[record.address].health if record.address in addresses else Health.FAILED


def _may_remove(address: str, published: Mapping[str, Address], remaining: set[str]) -> bool:
    if address not in published:
        # An admin has given it up, and may have added another program's address in its place.
        return any(can_replace(other, address) for other in remaining)
    needed = _REPLACED_BY.get(published[address].health)
    staying = ((other, judged) for other, judged in published.items() if other in remaining)
    return needed is not None and _has_substitute(address, staying, needed)


def _may_add(record: EntryRecord, listed: Mapping[str, Address], published: Mapping[str, Address]) -> bool:
    judged = listed[record.address]
    if judged.working_ns is None or judged.working_ns < START_TIME:
        return False
    is_needed = not _has_substitute(record.address, published.items(), Health.DRAINED)
    if judged.health is Health.DRAINED:  # its proxy still serves, which is better than none
        return is_needed and not _has_substitute(record.address, listed.items(), Health.SERVING)
    return is_needed or judged.working_ns >= RETURN_TIMES[min(record.failures, len(RETURN_TIMES) - 1)]


def _has_substitute(address: str, others: Iterable[tuple[str, Address]], worst: Health) -> bool:
    return any(can_replace(other, address) and judged.health <= worst for other, judged in others)
