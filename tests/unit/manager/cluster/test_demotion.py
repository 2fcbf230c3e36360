"""Tests of the quorum check before a manager is demoted."""

from __future__ import annotations

import pytest

from stackd.base.errors import Refused
from stackd.base.ids import NodeId
from stackd.manager.cluster.role_manager import check_demotion
from stackd.raft.consensus import Member


def members(reachable: int, away: int, learners: int = 0) -> list[Member]:
    """Return the manager to demote, followed by `reachable` and `away` other voters and some learners."""
    others = [*[(True, True)] * reachable, *[(True, False)] * away, *[(False, True)] * learners]
    return [
        Member(
            node=f"node{number}",
            address=f"10.0.0.{number}:2378",
            is_voter=voter,
            is_leader=number == 1,
            is_connected=connected,
        )
        for number, (voter, connected) in enumerate([(True, True), *others], start=1)
    ]


@pytest.mark.parametrize(("reachable", "away"), [(1, 0), (2, 0), (2, 1), (3, 2), (4, 0)])
def test_demotion_is_allowed_if_a_majority_of_the_remaining_managers_is_reachable(reachable: int, away: int) -> None:
    check_demotion(members(reachable, away), NodeId("node1"), "east")


@pytest.mark.parametrize(("reachable", "away"), [(0, 1), (1, 1), (0, 2), (2, 2), (1, 3)])
def test_demotion_is_refused_if_half_of_the_remaining_managers_are_unreachable(reachable: int, away: int) -> None:
    with pytest.raises(Refused) as refusal:
        check_demotion(members(reachable, away), NodeId("node1"), "east")
    assert refusal.value.code == "node.demote.quorum"
    assert f"only {reachable} of the {reachable + away}" in refusal.value.message


def test_demotion_of_the_only_voter_is_refused() -> None:
    with pytest.raises(Refused) as refusal:
        check_demotion(members(0, 0, learners=2), NodeId("node1"), "east")
    assert refusal.value.code == "node.demote.last"


def test_demotion_of_a_learner_is_always_allowed() -> None:
    check_demotion(members(0, 2, learners=1), NodeId("node4"), "west")
