"""The DNS records that the leader keeps on the working entry nodes (`manager.ingress.entry_dns`)."""

from __future__ import annotations

from stackd.base.records import Record
from stackd.base.time import Instant


class EntryRecord(Record):
    """An A or AAAA value that stackd may add and remove. It is stored before it is added, and until it is known to be gone.

    - `node`: the name of the node with this address, which outlives the node.
    - `is_published`: the provider listed it last time. That has been so since `changed_at`, which is 0 if it never was listed.
    - `failures`: the number of times in a row that it was withdrawn because its node failed.
    """

    address: str
    node: str
    is_published: bool = False
    changed_at: Instant = Instant(0)
    failures: int = 0


class EntryName(Record):
    """A DNS name that an admin has listed, or that still has records of stackd.

    - `others`: the addresses at this name that don't belong to stackd.
    - `ttl_seconds`: the time for which resolvers may keep its records.
    - `error`: the reason why the last attempt failed. All have since `failing_since`.
    - `editing_until`: the time until which an edit may be under way, even if its leader is gone.
    """

    name: str
    records: tuple[EntryRecord, ...] = ()
    others: tuple[str, ...] = ()
    ttl_seconds: int = 0
    error: str = ""
    failing_since: Instant = Instant(0)
    editing_until: Instant = Instant(0)

    @property
    def published(self) -> tuple[EntryRecord, ...]:
        return tuple(record for record in self.records if record.is_published)
