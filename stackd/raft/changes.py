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
from stackd.raft.contacts import Contacts
from stackd.raft.frame import Kind
from stackd.raft.hardened import Hardened
from stackd.raft.journal import Journal
from stackd.raft.leaderterm import LeaderTerm
from stackd.raft.membership import MAX_VOTERS, Membership, check_level
from stackd.raft.peers import Peers
from stackd.raft.settings import Settings
from stackd.raft.ticket import Ticket


class Changes:
    """Proposes Raft membership changes and applies them to the local node."""

    def __init__(
        self,
        me: str,
        raft: Hardened,
        journal: Journal,
        leader_term: LeaderTerm,
        peers: Peers,
        contacts: Contacts,
        clock: Callable[[], float],
        settings: Settings,
    ) -> None:
        self._me = me
        self._raft = raft
        self._journal = journal
        self._leader_term = leader_term
        self._peers = peers
        self._contacts = contacts
        self._clock = clock
        self._settings = settings
        self._followed: Membership | None = None
        self._goals: dict[str, tuple[int, float]] = {}
        """For each learner, the index that it must reach in the current catch-up round, and the round's start time."""
        self._departing: dict[str, str] = {}
        self._depart_at = math.inf

    def due_at(self) -> float:
        return self._depart_at

    def follow(self) -> None:
        """Apply the log's latest membership if it has changed.

        Raises StackdError("raft.feature_level.newer") if the cluster is moving to a feature level that this member cannot read.
        """
        if self._journal.membership is not self._followed:
            self.follow_anew()

    def follow_anew(self) -> None:
        self._followed = self._journal.membership
        check_level(self._followed, self._settings.feature_level)
        self._contacts.follow_level()
        self._goals = {learner: goal for learner, goal in self._goals.items() if learner in self._followed.learner_ids}
        self._raft.apply_membership(self._departing)
        self._peers.set_peers(self._followed.addresses | self._departing)

    # -- Requested changes

    def add(self, member: str, address: str) -> Ticket:
        """Propose adding a learner or changing a member's address. Raises Unavailable("raft.member.change_pending")."""
        self._check_settled()
        return self._append(self._journal.membership.with_member(member, address))

    def remove(self, member: str) -> Ticket:
        """Propose removing a member.

        Raises the errors of `add`, NotFound("raft.member.unknown"), or Refused with raft.member.leads, .last or .quorum.
        """
        self._check_settled()
        if member == self._me:
            hint = "transfer leadership to another member, then remove this one"
            raise Refused("raft.member.leads", f"cannot remove {member}: it is the Raft leader", hint=hint)
        membership = self._journal.membership
        remaining = membership.without(member)
        if member in membership.voter_ids and not remaining.is_quorum(self._raft.recently_active()):
            why = f"cannot remove {member}: too few reachable voting members would remain to form a quorum"
            raise Refused(
                "raft.member.quorum", why, hint="restore the unreachable members first, or remove an unreachable member"
            )
        return self._append(remaining)

    def undone(self) -> None:
        """Revert to the log's membership after a failed write was rolled back."""
        self._departing, self._depart_at = {}, math.inf
        self.follow_anew()

    # -- Automatic changes

    def tend(self) -> None:
        """Disconnect removed members, and promote learners or raise the feature level when possible.

        Raises StackdError("raft.member.removed") once this node's own removal is committed.
        """
        if self._is_settled() and self._me not in self._journal.membership.addresses:
            why = "this node was removed from the managers"
            raise StackdError("raft.member.removed", why, hint="join the cluster again as a new member")
        if self._departing:
            self._let_depart()
        if self._leader_term.is_deciding and self._raft.is_leading() and self._is_settled():
            self._raise_someone()

    def _let_depart(self) -> None:
        if not self._raft.is_leading() or self._clock() >= self._depart_at:
            self._departing, self._depart_at = {}, math.inf
            self.follow_anew()
        elif self._is_settled() and self._depart_at == math.inf:
            self._depart_at = self._clock() + self._settings.election_max_seconds
            self._raft.send_heartbeats()

    def _raise_someone(self) -> None:
        """Promote one caught-up learner to voter, or else raise the feature level if every member supports a higher one."""
        membership = self._journal.membership
        if membership.learners and len(membership.voters) < MAX_VOTERS:
            in_touch = sorted(membership.learner_ids & self._raft.recently_active())
            caught_up = [member for member in in_touch if self._has_caught_up(member)]
            if caught_up:
                self._append(membership.with_vote(caught_up[0]))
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
        goal, since = self._goals.setdefault(learner, (committed, now))
        has = self._raft.match_index(learner)
        if has >= goal and now - since > self._settings.election_min_seconds:
            self._goals[learner] = goal, since = committed, now
        return has >= goal

    def _common_level(self) -> int:
        """Return the highest feature level that every member supports, or 0 if any member is disconnected."""
        others = self._journal.membership.addresses.keys() - {self._me}
        return min([self._settings.feature_level, *(self._contacts.levels.get(member, 0) for member in others)])

    def _append(self, membership: Membership) -> Ticket:
        before = self._journal.membership.addresses
        self._departing = {member: address for member, address in before.items() if member not in membership.addresses}
        said = membership.said_at(self._journal.last.index + 1)
        index = self._raft.append(encode(said), Kind.MEMBERS).index
        self.follow_anew()
        return self._leader_term.expect(index)

    def _is_settled(self) -> bool:
        return self._journal.membership.index <= self._raft.commit_index()

    def _check_settled(self) -> None:
        if not self._is_settled():
            raise Unavailable("raft.member.change_pending", "another membership change is in progress")
