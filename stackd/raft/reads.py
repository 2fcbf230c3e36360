"""Linearizable reads without a log write: ReadIndex (Ongaro's thesis, section 6.4).

A leader cannot know locally that it has not been deposed. So a read waits until a majority has responded to a message sent
after the read arrived, and must then observe the commit index from the time of its arrival. All reads in one tick share one
round.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass

from stackd.raft.membership import Membership
from stackd.raft.ticket import Ticket


@dataclass(frozen=True, slots=True)
class _Round:
    number: int
    index: int
    tickets: list[Ticket]


class ReadIndexQueue:
    """The linearizable reads (ReadIndex) that are waiting for a majority to confirm that this node is still the Raft leader."""

    def __init__(self) -> None:
        self._new: list[Ticket] = []
        self._rounds: deque[_Round] = deque()
        self._acknowledged_rounds: dict[str, int] = {}

    def enqueue(self) -> Ticket:
        ticket = Ticket()
        self._new.append(ticket)
        return ticket

    @property
    def has_pending(self) -> bool:
        return bool(self._new or self._rounds)

    def begin_round(self, number: int, commit_index: int) -> bool:
        """Assign the newly queued linearizable reads to heartbeat round `number`. Once a majority answers that round, they can
        be served at `commit_index`. Return False if there are no new reads.
        """
        if not self._new:
            return False
        self._rounds.append(_Round(number, commit_index, self._new))
        self._new = []
        return True

    def on_response(self, peer: str, number: int) -> None:
        self._acknowledged_rounds[peer] = max(number, self._acknowledged_rounds.get(peer, 0))

    def take_confirmed(self, me: str, membership: Membership) -> list[tuple[int, Ticket]]:
        """Remove and return the linearizable reads for which a majority has confirmed this node's leadership, each with the log
        index that it must wait for.
        """
        confirmed = []
        while self._rounds:
            first = self._rounds[0]
            acknowledged = {peer for peer, number in self._acknowledged_rounds.items() if number >= first.number}
            if not membership.is_quorum(acknowledged | {me}):
                break
            self._rounds.popleft()
            confirmed += [(first.index, ticket) for ticket in first.tickets]
        return confirmed

    def take_all(self) -> list[Ticket]:
        """Remove and return all unconfirmed reads when the leader's term ends."""
        tickets = [ticket for waiting in self._rounds for ticket in waiting.tickets] + self._new
        self._new, self._rounds, self._acknowledged_rounds = [], deque(), {}
        return tickets
