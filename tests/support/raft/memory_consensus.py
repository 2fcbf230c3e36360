"""An in-memory, single-member reference implementation of `Consensus`.

It passes the same contract tests as real members, and is used by the simulator and engine tests. It has no threads or I/O, and
gets time only from asyncio, so it is deterministic under a virtual clock. It does not model durability: `MemoryLog` always
survives.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from dataclasses import dataclass, field

from stackd.base.errors import Unavailable
from stackd.raft.channel import Broadcast, Channel
from stackd.raft.consensus import InstalledSnapshot, Leadership, NotLeader, OutcomeUnknown, SnapshotView
from stackd.raft.entry import Entry, StorageFailed, check_entry_size

RETRY_SECONDS = 0.5
"""Interval between attempts to become leader while the log is full."""


@dataclass
class MemoryLog:
    """The in-memory Raft log, which survives a simulated restart: pass it to the next MemoryConsensus. If `full` is set, every
    write fails.
    """

    term: int = 0
    snapshot_index: int = 0
    snapshot: bytes | None = None
    entries: list[Entry] = field(default_factory=list)
    full: bool = False

    @property
    def last_index(self) -> int:
        return self.entries[-1].index if self.entries else self.snapshot_index


class MemoryConsensus:
    """A single Raft member backed by a MemoryLog. Each proposal commits after `delay_seconds`.

    `step_down` and `lead` simulate losing and regaining leadership, and `install` simulates a snapshot from the leader. `crash`
    simulates SIGKILL: pending proposals fail with OutcomeUnknown and are not in the log.
    """

    def __init__(self, log: MemoryLog, *, delay_seconds: float = 0.0, snapshot_entries: int = 10_000) -> None:
        self._log = log
        self._delay_seconds = delay_seconds
        self._snapshot_entries = snapshot_entries
        self._committed: Channel[Entry | InstalledSnapshot] = Channel()
        self._role = Broadcast(Leadership(log.term, is_leader=False))
        self._open = False
        self._waits_for_space = False

    async def start(self) -> bytes | None:
        for entry in self._log.entries:
            self._committed.put(entry)
        self._open = True
        self._lead_when_writable()
        return self._log.snapshot

    def _lead_when_writable(self) -> None:
        self._waits_for_space = self._open and self._log.full
        if self._waits_for_space:
            asyncio.get_running_loop().call_later(RETRY_SECONDS, self._lead_when_writable)
        elif self._open:
            self.lead()

    def lead(self) -> None:
        """Become the leader of a new term and append its no-op entry."""
        self._log.term += 1
        self._append(b"")
        self._role.publish(Leadership(self._log.term, is_leader=True))

    def step_down(self) -> None:
        """Give up leadership of the current term."""
        self._role.publish(Leadership(self._log.term, is_leader=False))

    def install(self, index: int, content: bytes) -> None:
        """Simulate receiving a snapshot from the leader."""
        self._log.snapshot, self._log.snapshot_index, self._log.entries = content, index, []
        self._committed.put(InstalledSnapshot(index, content))

    async def propose(self, data: bytes, term: int) -> int:
        check_entry_size(data)
        self._check_leads(term)
        await asyncio.sleep(self._delay_seconds)
        if not self._open:
            raise OutcomeUnknown("the member stopped while the entry was being written")
        self._check_leads(term)
        if self._log.full:
            raise StorageFailed("the log is full")
        return self._append(data)

    async def read_barrier(self) -> int:
        self._check_leads(self._log.term)
        return self._log.last_index

    def leadership(self) -> AsyncIterator[Leadership]:
        return self._role.subscribe()

    def committed(self) -> AsyncIterator[Entry | InstalledSnapshot]:
        return self._committed.items()

    def snapshot_due(self) -> bool:
        return self._log.last_index - self._log.snapshot_index >= self._snapshot_entries

    async def take_snapshot(self, view: SnapshotView) -> None:
        if view.index <= self._log.snapshot_index:
            return
        content = b"".join(view.chunks())
        if self._log.full:
            raise StorageFailed("the log is full")
        self._log.snapshot, self._log.snapshot_index = content, view.index
        self._log.entries = [entry for entry in self._log.entries if entry.index > view.index]

    async def close(self) -> None:
        self.crash()

    def crash(self) -> None:
        """Stop the member immediately, as if its process were killed."""
        self._open = False
        self._committed.close()
        self._role.close()

    def _append(self, data: bytes) -> int:
        entry = Entry(self._log.last_index + 1, self._log.term, data)
        self._log.entries.append(entry)
        self._committed.put(entry)
        return entry.index

    def _check_leads(self, term: int) -> None:
        if not self._open:
            raise Unavailable("raft.closed", "the Raft member is not running")
        if self._role.current != Leadership(term, is_leader=True):
            raise StorageFailed("the log is full") if self._waits_for_space else NotLeader()
