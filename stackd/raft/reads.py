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


class Reads:
    """The pending ReadIndex requests of a leader's term."""

    def __init__(self) -> None:
        self._new: list[Ticket] = []
        self._rounds: deque[_Round] = deque()
        self._heard: dict[str, int] = {}

    def ask(self) -> Ticket:
        ticket = Ticket()
        self._new.append(ticket)
        return ticket

    @property
    def are_waiting(self) -> bool:
        return bool(self._new or self._rounds)

    def begin_round(self, number: int, commit_index: int) -> bool:
        """Start heartbeat round `number` for the newly queued reads. Return False if there are none."""
        if not self._new:
            return False
        self._rounds.append(_Round(number, commit_index, self._new))
        self._new = []
        return True

    def answered(self, peer: str, number: int) -> None:
        self._heard[peer] = max(number, self._heard.get(peer, 0))

    def confirmed(self, me: str, membership: Membership) -> list[tuple[int, Ticket]]:
        """Remove and return the reads that a majority has confirmed, each with its read index."""
        found = []
        while self._rounds:
            first = self._rounds[0]
            heard = {peer for peer, number in self._heard.items() if number >= first.number}
            if not membership.is_quorum(heard | {me}):
                break
            self._rounds.popleft()
            found += [(first.index, ticket) for ticket in first.tickets]
        return found

    def give_up(self) -> list[Ticket]:
        """Remove and return all unconfirmed reads when the leader's term ends."""
        tickets = [ticket for waiting in self._rounds for ticket in waiting.tickets] + self._new
        self._new, self._rounds, self._heard = [], deque(), {}
        return tickets
