"""The leader's loop that brings the DNS records of the listed names in line with the entry nodes.

Names are handled one at a time, because some providers write a whole zone for each change. Every edit follows a write to the
Raft log, which proves a quorum, and tells the next leader what stackd owns and how long the edit may still take effect.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from typing import Protocol

from msgspec.structs import replace

from stackd.base.time import MINUTE, SECOND, Duration, Instant, after
from stackd.engine.admit.inputs import PutEntryName
from stackd.engine.state.model import Cluster, Node
from stackd.engine.state.routes.entry_dns import awaits_claim, entry_names, listed_names
from stackd.engine.state.status import NodeStatus
from stackd.engine.state.values.entry_dns import EntryName
from stackd.ingress.address_records import AddressEdit, Listing
from stackd.ingress.dns_hook import HookFailed
from stackd.ingress.dns_provider import ADDRESS_TIMEOUT_SECONDS, address_deadline
from stackd.manager.core.controller import Controller
from stackd.manager.core.writer import Writer
from stackd.manager.ingress.entry_dns.decide import decide_edit
from stackd.manager.ingress.entry_dns.health import Address, Spells, follow_conditions, judge_addresses
from stackd.manager.ingress.entry_dns.records import Update, after_failure, after_success, with_listing, without_claim
from stackd.util.retry import Backoff

TICK_SECONDS = 1.0
"""Interval between looks at the stored state, which cost no request to the provider."""

RESTART_SECONDS = 15.0
"""Longest time until a loop that has ended with an error starts again."""

CHECK_TIME = Duration(10 * MINUTE)
"""Interval between listings of a name that needs no change, which find edits by others and expired credentials."""

EDIT_TIME = Duration((ADDRESS_TIMEOUT_SECONDS + 15) * SECOND)
"""Time within which an edit takes effect or never does, with a margin for a request that is on its way."""

FIRST_RETRY_SECONDS = 2.0
MAX_RETRY_SECONDS = 60.0


class Zones(Protocol):
    """The cluster's DNS provider. Its calls raise HookFailed."""

    @property
    def has_provider(self) -> bool: ...

    async def read(self, name: str) -> Listing: ...

    async def edit(self, name: str, edit: AddressEdit, deadline: float) -> Listing: ...


@dataclass(slots=True)
class _Schedule:
    """The time at which a name is listed again even if it needs no change. After a failure, nothing is tried earlier."""

    next_at: Instant = Instant(0)
    backoff: Backoff = field(default_factory=lambda: Backoff(FIRST_RETRY_SECONDS, MAX_RETRY_SECONDS))


class EntryDnsKeeper:
    def __init__(self, writer: Writer, zones: Zones) -> None:
        self._writer = writer
        self._zones = zones
        self._spells: Spells = {}
        self.controller = Controller("entry-dns", self._reconcile, (Cluster, Node, NodeStatus), RESTART_SECONDS)

    async def _reconcile(self) -> None:
        for row in entry_names(self._writer.view):
            if awaits_claim(self._writer.view, row.name) and row.name not in listed_names(self._writer.view):
                await self._store(row.name, without_claim(row))
        if self._own_names():
            self._judge()  # also while the provider is slow, so that no break in a node's health is missed
            self.controller.start_job("records", self._keep_records)

    def _own_names(self) -> list[EntryName]:
        view = self._writer.view
        return [row for row in entry_names(view) if not awaits_claim(view, row.name)]

    def _judge(self) -> dict[str, Address]:
        view = self._writer.view
        now = self._writer.deadline_time()
        self._spells = follow_conditions(view, self._spells, now)
        return judge_addresses(view, self._spells, now)

    async def _keep_records(self) -> None:
        """Keep the records until this leader's term ends, or no name is left."""
        self._spells = {}  # those of an earlier term may have had breaks
        schedules: dict[str, _Schedule] = {}
        while rows := self._own_names():
            schedules = {row.name: schedules.get(row.name) or _Schedule() for row in rows}
            row = self._most_urgent(rows, schedules)
            if row is None:
                await asyncio.sleep(TICK_SECONDS)
                continue
            schedule = schedules[row.name]
            if await self._synchronize(row):
                schedule.backoff.reset()
                delay = CHECK_TIME
            else:
                delay = Duration(int(schedule.backoff.next_delay() * SECOND))
            schedule.next_at = after(self._writer.deadline_time(), delay)

    def _most_urgent(self, rows: list[EntryName], schedules: dict[str, _Schedule]) -> EntryName | None:
        """Return a name that needs a change, or else the one whose check or retry has been due for longest, if any."""
        now = self._writer.deadline_time()
        addresses = self._judge()
        rows = [row for row in rows if row.editing_until <= now]
        for row in rows:
            if not row.error and self._needs_change(row, addresses):
                return row
        due = [row for row in rows if schedules[row.name].next_at <= now]
        return min(due, key=lambda row: schedules[row.name].next_at, default=None)

    def _needs_change(self, row: EntryName, addresses: dict[str, Address]) -> bool:
        if row.name not in listed_names(self._writer.view):
            return True
        is_new = addresses.keys() - {record.address for record in row.records}
        is_obsolete = any(record.address not in addresses and not record.is_published for record in row.records)
        return bool(is_new) or is_obsolete or decide_edit(row, addresses, is_listed=True) is not None

    async def _synchronize(self, row: EntryName) -> bool:
        """List a name's records, make the edit that they need, and store the result. Return False if the provider failed."""
        began = self._writer.deadline_time()
        try:
            listing = await self._zones.read(row.name)
            addresses = self._judge()
            is_listed = row.name in listed_names(self._writer.view)
            listed = addresses if is_listed else {}
            found, events = with_listing(row, listing, listed, self._writer.deadline_time())
            if edit := decide_edit(found, addresses, is_listed=is_listed):
                deadline = address_deadline()  # from before the write, since this process may be paused after it
                row = replace(found, editing_until=after(self._writer.deadline_time(), EDIT_TIME))
                await self._writer.execute(PutEntryName(name=row.name, row=row, events=events))
                listing = await self._zones.edit(row.name, edit, deadline)
                found, events = with_listing(row, listing, listed, self._writer.deadline_time())
        except HookFailed as error:
            is_listed = row.name in listed_names(self._writer.view)
            update = after_failure(row, error.message, began, is_listed=is_listed, has_provider=self._zones.has_provider)
            await self._store(row.name, update)
            return False
        await self._store(row.name, after_success(found, events, is_listed=is_listed))
        return True

    async def _store(self, name: str, update: Update) -> None:
        if update.events or update.row not in entry_names(self._writer.view):
            await self._writer.execute(PutEntryName(name=name, row=update.row, events=update.events))
