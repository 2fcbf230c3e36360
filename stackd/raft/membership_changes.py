"""Raft membership changes: adding and removing members on request, and the leader's automatic promotions.

Only one change is uncommitted at a time. A new member is a learner until it has caught up, so it never makes a quorum harder to
reach. A member is removed only if the remaining voters can form a quorum. A removed member still receives the commit of its
removal before its connections are closed.
"""

from __future__ import annotations

import math
from collections.abc import Callable

from stackd.base.errors import Refused, StackdError, Unavailable
from stackd.base.records import encode
from stackd.raft.connected_peers import ConnectedPeers
from stackd.raft.frame import Kind
from stackd.raft.hardened import HardenedSyncObj
from stackd.raft.journal import Journal
from stackd.raft.leader_term import LeaderTerm
from stackd.raft.membership import MAX_VOTERS, Membership, check_level
from stackd.raft.peers import Peers
from stackd.raft.settings import Settings
from stackd.raft.ticket import Ticket


class MembershipChanges:
    """Proposes Raft membership changes and applies them to the local node."""

    def __init__(
        self,
        me: str,
        raft: HardenedSyncObj,
        journal: Journal,
        leader_term: LeaderTerm,
        peers: Peers,
        connected_peers: ConnectedPeers,
        clock: Callable[[], float],
        settings: Settings,
    ) -> None:
        self._me = me
        self._raft = raft
        self._journal = journal
        self._leader_term = leader_term
        self._peers = peers
        self._connected_peers = connected_peers
        self._clock = clock
        self._settings = settings
        self._applied: Membership | None = None
        self._catch_up_rounds: dict[str, tuple[int, float]] = {}
        """For each learner, the index that it must reach in the current catch-up round, and the round's start time."""
        self._departing: dict[str, str] = {}
        self._depart_at = math.inf

    def due_at(self) -> float:
        return self._depart_at

    def apply_if_changed(self) -> None:
        """Switch this node to the latest Raft membership in its log, if that has changed, and connect to or disconnect from
        peers accordingly.

        Raises StackdError("raft.feature_level.newer") if the cluster is moving to a data format version that this stackd cannot
        read.
        """
        if self._journal.membership is not self._applied:
            self.apply_membership()

    def apply_membership(self) -> None:
        self._applied = self._journal.membership
        check_level(self._applied, self._settings.feature_level)
        self._connected_peers.drop_outdated()
        self._catch_up_rounds = {
            learner: target_index
            for learner, target_index in self._catch_up_rounds.items()
            if learner in self._applied.learner_ids
        }
        self._raft.apply_membership(self._departing)
        self._peers.set_peers(self._applied.addresses | self._departing)

    # -- Requested changes

    def add(self, member: str, address: str) -> Ticket:
        """Propose adding a learner or changing a member's address. Raises Unavailable("raft.member.change_pending")."""
        self._check_no_pending_change()
        return self._append(self._journal.membership.with_member(member, address))

    def remove(self, member: str) -> Ticket:
        """Propose removing a member from the Raft cluster, and return a handle for the result.

        Raises Unavailable("raft.member.change_pending"), NotFound("raft.member.unknown"), or Refused with raft.member.leads (it
        is the leader), .last (it is the only voter) or .quorum (too few reachable voters would remain).
        """
        self._check_no_pending_change()
        if member == self._me:
            hint = "transfer leadership to another member, then remove this one"
            raise Refused("raft.member.leads", f"cannot remove {member}: it is the Raft leader", hint=hint)
        membership = self._journal.membership
        remaining = membership.without(member)
        if member in membership.voter_ids and not remaining.is_quorum(self._raft.recently_active()):
            message = f"cannot remove {member}: too few reachable voting members would remain to form a quorum"
            raise Refused(
                "raft.member.quorum", message, hint="restore the unreachable members first, or remove an unreachable member"
            )
        return self._append(remaining)

    def on_rollback(self) -> None:
        """Revert to the Raft membership in the log after a failed log write was rolled back."""
        self._departing, self._depart_at = {}, math.inf
        self.apply_membership()

    # -- Automatic changes

    def advance(self) -> None:
        """Make the automatic Raft membership changes that are due: disconnect removed members, promote learners that have
        caught up, and raise the cluster's data format version once all members support a newer one.

        Raises StackdError("raft.member.removed") once this node's own removal is committed.
        """
        if self._is_committed() and self._me not in self._journal.membership.addresses:
            message = "this node was removed from the managers"
            raise StackdError("raft.member.removed", message, hint="join the cluster again as a new member")
        if self._departing:
            self._disconnect_removed()
        if self._leader_term.is_announced and self._raft.is_leading() and self._is_committed():
            self._promote_or_raise_level()

    def _disconnect_removed(self) -> None:
        if not self._raft.is_leading() or self._clock() >= self._depart_at:
            self._departing, self._depart_at = {}, math.inf
            self.apply_membership()
        elif self._is_committed() and self._depart_at == math.inf:
            self._depart_at = self._clock() + self._settings.election_max_seconds
            self._raft.send_heartbeats()

    def _promote_or_raise_level(self) -> None:
        """Promote one caught-up Raft learner to voter. If there is none, raise the cluster's data format version (feature
        level) if every member supports a newer one.
        """
        membership = self._journal.membership
        if membership.learners and len(membership.voters) < MAX_VOTERS:
            active = sorted(membership.learner_ids & self._raft.recently_active())
            caught_up = [member for member in active if self._has_caught_up(member)]
            if caught_up:
                self._append(membership.with_voter(caught_up[0]))
                return
        if self._settings.feature_level > membership.feature_level:
            level = self._common_level()
            if level > membership.feature_level:
                self._append(membership.at_level(level))

    def _has_caught_up(self, learner: str) -> bool:
        """Return True if the learner completed a catch-up round within an election timeout (Ongaro's thesis, section 4.2.1).

        A round ends when the learner has every entry that was committed at its start. Requiring the whole log at one instant
        would never succeed over a slow link under continuous writes.
        """
        now, committed = self._clock(), self._raft.commit_index()
        target_index, since = self._catch_up_rounds.setdefault(learner, (committed, now))
        match_index = self._raft.match_index(learner)
        if match_index >= target_index and now - since > self._settings.election_min_seconds:
            self._catch_up_rounds[learner] = target_index, since = committed, now
        return match_index >= target_index

    def _common_level(self) -> int:
        """Return the highest data format version (feature level) that every Raft member's stackd supports, or 0 if any member
        is disconnected.
        """
        others = self._journal.membership.addresses.keys() - {self._me}
        return min([self._settings.feature_level, *(self._connected_peers.levels.get(member, 0) for member in others)])

    def _append(self, membership: Membership) -> Ticket:
        before = self._journal.membership.addresses
        self._departing = {member: address for member, address in before.items() if member not in membership.addresses}
        indexed = membership.at_index(self._journal.last.index + 1)
        index = self._raft.append(encode(indexed), Kind.MEMBERS).index
        self.apply_membership()
        return self._leader_term.track(index)

    def _is_committed(self) -> bool:
        return self._journal.membership.index <= self._raft.commit_index()

    def _check_no_pending_change(self) -> None:
        if not self._is_committed():
            raise Unavailable("raft.member.change_pending", "another membership change is in progress")
