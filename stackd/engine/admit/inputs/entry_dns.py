"""The input that records the DNS records of the entry nodes."""

from __future__ import annotations

from stackd.base.records import Pairs, Record
from stackd.engine.state.values.entry_dns import EntryName


class PutEntryName(Record):
    """Command to store what the leader knows of a DNS name, or with None to forget it. `events` are kinds with messages."""

    name: str
    row: EntryName | None
    events: Pairs = ()
