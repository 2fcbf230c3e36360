"""Tracks when this node may act as leader, and the requests that are pending in its term.

Leadership is announced to the application once all entries from earlier terms are applied, and withdrawn as soon as a
leadership transfer starts. Every request is resolved exactly once. When leadership ends, pending proposals fail with
OutcomeUnknown, because their entries may still be committed.
"""

from __future__ import annotations

from stackd.base.errors import StackdError
from stackd.raft.consensus import Leadership, NotLeader, OutcomeUnknown
from stackd.raft.reads import ReadIndexQueue
from stackd.raft.ticket import Ticket


class LeaderTerm:
    """Tracks whether one Raft node may act as leader, and the proposals and reads that are waiting for a result in its term.
    One instance serves all terms.
    """

    def __init__(self) -> None:
        self.reads = ReadIndexQueue()
        self.roles: list[Leadership] = []
        """Leadership changes to report to the application, in order."""
        self.done: list[Ticket] = []
        """Completed requests to report to the application."""
        self.term = 0
        """The term in which this member is leader and has applied all earlier entries, or 0."""
        self._announced = 0
        self._waiting: dict[int, Ticket] = {}
        """Request handles (tickets) of the proposed Raft entries that are not yet applied, by log index."""
        self._unwritten: list[int] = []

    @property
    def is_announced(self) -> bool:
        """Return True if the rest of the daemon has been told that this node is the Raft leader and can accept writes."""
        return self._announced > 0

    @property
    def unwritten(self) -> int:
        """Return the number of proposed entries not yet written to the WAL."""
        return len(self._unwritten)

    def begin(self, term: int) -> None:
        self.term = term
        self.resume()

    def suspend(self) -> None:
        """Report that this node is no longer the Raft leader while a leadership transfer is in progress, so that it takes no
        new requests. Pending requests are kept.
        """
        self._announce(0)

    def resume(self) -> None:
        self._announce(self.term)

    def end(self, reason: str, leader: str) -> None:
        """End this member's leadership and fail all pending requests. `leader` is the new leader, if known."""
        self._announce(0)
        self.term = 0
        for ticket in self._waiting.values():
            self.reject(ticket, OutcomeUnknown(reason))
        self._waiting.clear()
        self._unwritten.clear()
        for ticket in self.reads.take_all():
            self.reject(ticket, NotLeader(leader))

    def track(self, index: int) -> Ticket:
        """Start tracking the proposed Raft entry at `index`, which is not yet on disk. Return a handle that later receives the
        index once the entry is applied, or an error.
        """
        self._waiting[index] = ticket = Ticket()
        self._unwritten.append(index)
        return ticket

    def on_written(self) -> None:
        self._unwritten.clear()

    def on_write_failed(self, error: StackdError) -> None:
        """Fail the proposals whose entries were rolled back after a failed write."""
        for index in self._unwritten:
            self.reject(self._waiting.pop(index), error)
        self._unwritten.clear()

    def on_applied(self, index: int) -> None:
        if ticket := self._waiting.pop(index, None):
            self.resolve(ticket, index)

    def resolve(self, ticket: Ticket, index: int) -> None:
        ticket.index = index
        self.done.append(ticket)

    def reject(self, ticket: Ticket, error: StackdError) -> Ticket:
        ticket.error = error
        self.done.append(ticket)
        return ticket

    def _announce(self, term: int) -> None:
        if self._announced:
            self.roles.append(Leadership(self._announced, is_leader=False))
        if term:
            self.roles.append(Leadership(term, is_leader=True))
        self._announced = term
