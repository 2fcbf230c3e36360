"""The Raft membership (cluster configuration), which is stored only in the log and in snapshots.

A change is an entry with the complete new membership, so the membership at any index is the last such entry at or before it,
regardless of compaction or truncation. A member uses a new membership as soon as the entry is in its log (Ongaro's thesis,
section 4.1). Each change adds or removes one voter, and the next change waits until it is committed. Old and new majorities
therefore overlap, and a term cannot have two leaders.
"""

from __future__ import annotations

from collections.abc import Set

from msgspec.structs import replace

from stackd.base.errors import NotFound, Refused, StackdError
from stackd.base.records import Pairs, Record, decoder, pairs

MAX_VOTERS = 9
"""Maximum number of voters. More would slow every write with no useful gain in fault tolerance; extra managers stay
learners.
"""


class Membership(Record):
    """The voters and non-voting learners of a Raft cluster, each mapping a node ID to "host:port".

    `epoch` counts recoveries from quorum loss. Messages from another epoch are ignored, because their senders may hold, and
    vote for, a log that the recovery abandoned. `feature_level` is the data format version that every member supports; entries
    and files in a newer format are not written until it is raised.
    """

    epoch: int
    voters: Pairs
    learners: Pairs = ()
    feature_level: int = 1
    index: int = 0
    """Log index of this membership's entry, or 0 for a cluster's first membership.

    A joining node receives the current membership, and ignores older ones in the log until it reaches this index.
    """

    @classmethod
    def sole(cls, member: str, address: str = "", *, epoch: int = 0, index: int = 0) -> Membership:
        """Return a single-voter membership, used to bootstrap a cluster and to recover from quorum loss."""
        return cls(epoch=epoch, voters=((member, address),), index=index)

    @property
    def voter_ids(self) -> frozenset[str]:
        return frozenset(dict(self.voters))

    @property
    def learner_ids(self) -> frozenset[str]:
        return frozenset(dict(self.learners))

    @property
    def addresses(self) -> dict[str, str]:
        return dict(self.voters + self.learners)

    def is_newer_than(self, other: Membership) -> bool:
        return (self.epoch, self.index) > (other.epoch, other.index)

    def is_quorum(self, members: Set[str]) -> bool:
        """Return True if `members` includes a majority of the voters."""
        return 2 * len(self.voter_ids & members) > len(self.voters)

    def with_member(self, member: str, address: str) -> Membership:
        """Return a copy with `member` added as a learner, or with its address updated if it is already a member."""
        if member in self.voter_ids:
            return replace(self, voters=pairs({**dict(self.voters), member: address}))
        return replace(self, learners=pairs({**dict(self.learners), member: address}))

    def with_voter(self, member: str) -> Membership:
        """Return a copy with the learner `member` promoted to voter. Raises NotFound or
        Refused("raft.member.too_many_voters").
        """
        learners = dict(self.learners)
        if member not in learners:
            raise _unknown_member_error(member)
        if len(self.voters) >= MAX_VOTERS:
            raise Refused("raft.member.too_many_voters", f"the cluster already has the maximum of {MAX_VOTERS} voting members")
        address = learners.pop(member)
        return replace(self, voters=pairs({**dict(self.voters), member: address}), learners=pairs(learners))

    def without(self, member: str) -> Membership:
        """Return a copy without `member`. Raises NotFound, or Refused("raft.member.last") if it is the only voter."""
        if member not in self.addresses:
            raise _unknown_member_error(member)
        if self.voter_ids == {member}:
            raise Refused("raft.member.last", f"cannot remove {member}: it is the only voting member")
        voters, learners = dict(self.voters), dict(self.learners)
        voters.pop(member, None)
        learners.pop(member, None)
        return replace(self, voters=pairs(voters), learners=pairs(learners))

    def at_index(self, index: int) -> Membership:
        return replace(self, index=index)

    def at_level(self, feature_level: int) -> Membership:
        return replace(self, feature_level=feature_level)


_decode = decoder(Membership).decode


def decode_membership(data: bytes) -> Membership:
    """Decode a membership record. Raises msgspec.DecodeError."""
    membership: Membership = _decode(data)
    return membership


def check_level(membership: Membership, supported_level: int) -> None:
    """Raise StackdError("raft.feature_level.newer") if the cluster uses a newer data format version than `supported_level`, the
    highest that this stackd can read.
    """
    if membership.feature_level > supported_level:
        message = (
            f"the cluster is at feature level (data format version) {membership.feature_level}, "
            f"but this stackd supports only level {supported_level}"
        )
        raise StackdError("raft.feature_level.newer", message, hint="upgrade stackd")


def _unknown_member_error(member: str) -> NotFound:
    return NotFound("raft.member.unknown", f"{member} is not a member of the cluster")
