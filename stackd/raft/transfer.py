"""Leadership transfer (Ongaro's thesis, section 3.10).

The leader stops accepting proposals, waits until the target has its whole log, and sends it TimeoutNow. If the target does not
take over in time, the leader resumes.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Set

from stackd.base.errors import Refused, Unavailable
from stackd.raft.hardened import HardenedSyncObj
from stackd.raft.journal import Journal
from stackd.raft.leader_term import LeaderTerm
from stackd.raft.settings import Settings
from stackd.raft.ticket import Ticket


class LeadershipTransfer:
    """Runs one leadership transfer at a time."""

    def __init__(
        self,
        me: str,
        raft: HardenedSyncObj,
        journal: Journal,
        leader_term: LeaderTerm,
        clock: Callable[[], float],
        settings: Settings,
    ) -> None:
        self._me = me
        self._raft = raft
        self._journal = journal
        self._leader_term = leader_term
        self._clock = clock
        self._timeout_seconds = 2 * settings.election_max_seconds
        self._ticket: Ticket | None = None
        self._target = ""
        self._deadline = 0.0
        self._timeout_now_sent = False

    def due_at(self) -> float:
        return self._deadline if self._ticket else math.inf

    def begin(self, to: str, connected: Set[str]) -> Ticket:
        """Start a leadership transfer to `to` or the most up-to-date connected voter. Raises
        Refused("raft.transfer.impossible").
        """
        voters = self._journal.membership.voter_ids & connected - {self._me}
        target = to or max(sorted(voters), key=self._raft.match_index, default="")
        if not target:
            raise Refused("raft.transfer.impossible", "cannot transfer leadership: no other voting member is connected")
        if target not in voters:
            raise Refused(
                "raft.transfer.impossible",
                f"cannot transfer leadership to {target}: the target must be another connected voting member",
            )
        self._ticket, self._target, self._timeout_now_sent = Ticket(), target, False
        self._deadline = self._clock() + self._timeout_seconds
        self._leader_term.suspend()
        return self._ticket

    def advance(self) -> None:
        """Send TimeoutNow once the target has caught up, or abort the transfer after the timeout."""
        if self._ticket is None:
            return
        if self._clock() >= self._deadline:
            error = Unavailable("raft.transfer.failed", f"leadership transfer to {self._target} timed out")
            self._leader_term.reject(self._ticket, error)
            self._ticket = None
            self._leader_term.resume()
        elif not self._timeout_now_sent and self._raft.match_index(self._target) == self._journal.last.index:
            self._timeout_now_sent = True
            self._raft.send_timeout_now(self._target)

    def end(self) -> None:
        """Complete the pending leadership transfer, if any, now that this member is no longer the Raft leader."""
        if self._ticket is not None:
            self._leader_term.resolve(self._ticket, self._journal.last.index)
            self._ticket = None
