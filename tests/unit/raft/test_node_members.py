"""Tests of Raft membership changes, leadership transfer and feature level upgrades."""

from __future__ import annotations

from dataclasses import replace as changed

import pytest
from msgspec.structs import replace

from stackd.base.errors import NotFound, Refused, StackdError
from stackd.base.levels import FEATURE_LEVEL, OLDEST_LEVEL
from stackd.raft.consensus import Leadership, NotLeader
from stackd.raft.membership import MAX_VOTERS, Membership
from tests.support.raft.nodes import Host, Nodes, membership_of


def joined(nodes: Nodes, name: str, **settings: float) -> Host:
    """Add a learner through the leader, and start its node."""
    leader = nodes.wait_for_leader()
    ticket = leader.node.add(name, f"{name}:1")
    nodes.run_until(lambda: ticket.is_done)
    assert ticket.error is None
    return nodes.host(name, leader.node.membership, **settings)


def test_new_member_is_a_learner_until_it_has_caught_up() -> None:
    nodes = Nodes("abc")
    nodes.write(b"1", b"2")
    leader = nodes.wait_for_leader()
    new = joined(nodes, "d")
    assert leader.node.membership.learner_ids == {"d"}
    nodes.run_until(lambda: "d" in leader.node.membership.voter_ids)
    assert new.node.last.index >= 4
    nodes.run(0.3)
    assert new.data == [b"1", b"2"]
    assert {host.node.membership for host in nodes.hosts.values()} == {leader.node.membership}


def test_slightly_lagging_learner_is_promoted_under_continuous_writes() -> None:
    """The leader is the only voter, so it commits more entries before each of the learner's responses arrives."""
    nodes = Nodes("a")
    leader = nodes.wait_for_leader()
    joined(nodes, "b")
    for _ in range(100):
        leader.node.propose(b"more", leader.node.term)
        nodes.run(0.01)
    assert "b" in leader.node.membership.voter_ids


def test_disconnected_learner_does_not_block_commits_or_start_elections() -> None:
    nodes = Nodes("abc")
    learner = joined(nodes, "d")
    nodes.isolate("d")
    nodes.write(b"1")
    nodes.run(5.0)
    assert learner.node.term == 0
    assert nodes.wait_for_leader().node.membership.learner_ids == {"d"}


def test_raft_cluster_grows_from_one_member_to_three_and_back() -> None:
    nodes = Nodes("a")
    nodes.write(b"1")
    for name in "bc":
        joined(nodes, name)
        nodes.run(0.3)
        assert name in nodes.wait_for_leader().node.membership.voter_ids
    nodes.write(b"2")
    leader = nodes.wait_for_leader()
    for name in [host.name for host in nodes.followers()]:
        ticket = leader.node.remove(name)
        nodes.run(0.3)
        assert ticket.is_done
        assert ticket.error is None
    nodes.write(b"3")
    assert leader.data == [b"1", b"2", b"3"]
    assert leader.node.membership.voter_ids == {leader.name}


def test_second_membership_change_is_rejected_until_the_first_commits() -> None:
    nodes = Nodes("abc")
    leader = nodes.wait_for_leader()
    first, second = leader.node.add("d", "d:1"), leader.node.add("e", "e:1")
    assert isinstance(second.error, StackdError)
    assert second.error.code == "raft.member.change_pending"
    nodes.run_until(lambda: first.is_done)
    assert leader.node.membership.learner_ids == {"d"}


def test_uncommitted_membership_change_is_reverted_when_its_entry_is_truncated() -> None:
    nodes = Nodes("abc")
    old = nodes.wait_for_leader()
    nodes.run(0.2)
    nodes.isolate(old.name)
    old.node.add("d", "d:1")
    assert old.node.membership.learner_ids == {"d"}
    nodes.run_until(lambda: not old.node.leads)
    nodes.write(b"1")
    nodes.isolate()
    nodes.run(0.5)
    assert old.node.membership == membership_of("abc")


def test_removed_member_learns_of_its_removal_and_stops() -> None:
    nodes = Nodes("abc")
    leader, gone = nodes.wait_for_leader(), nodes.followers()[0]
    ticket = leader.node.remove(gone.name)
    nodes.run_until(lambda: gone.node.failure is not None, seconds=1.0)
    assert ticket.error is None
    assert gone.node.failure is not None
    assert gone.node.failure.code == "raft.member.removed"
    nodes.run_until(lambda: gone.name not in leader.wanted, seconds=2.0)
    nodes.write(b"1")


def test_reconnecting_removed_member_does_not_depose_the_leader() -> None:
    nodes = Nodes("abc")
    leader, gone = nodes.wait_for_leader(), nodes.followers()[0]
    nodes.isolate(gone.name)
    leader.node.remove(gone.name)
    nodes.run(2.0)
    nodes.isolate()
    nodes.run(3.0)
    assert leader.node.leads
    assert leader.node.term == 1


def refusal_of_removal(nodes: Nodes, name: str) -> StackdError:
    error = nodes.wait_for_leader().node.remove(name).error
    assert error is not None
    return error


def test_member_removal_that_would_break_quorum_is_rejected() -> None:
    nodes = Nodes("abc")
    leader, away = nodes.wait_for_leader(), nodes.followers()[0]
    other = nodes.followers()[1]
    nodes.isolate(away.name)
    nodes.run(0.6)
    error = refusal_of_removal(nodes, other.name)
    assert isinstance(error, Refused)
    assert error.code == "raft.member.quorum"
    assert leader.node.remove(away.name).error is None


def test_removing_the_leader_the_last_voter_or_an_unknown_member_is_rejected() -> None:
    nodes = Nodes("abc")
    assert refusal_of_removal(nodes, nodes.wait_for_leader().name).code == "raft.member.leads"
    assert isinstance(refusal_of_removal(nodes, "z"), NotFound)
    assert refusal_of_removal(Nodes("a"), "a").code == "raft.member.leads"
    with pytest.raises(Refused):
        Membership.sole("a").without("a")


def test_changing_a_voters_address_keeps_it_a_voter() -> None:
    nodes = Nodes("abc")
    leader, other = nodes.wait_for_leader(), nodes.followers()[0]
    ticket = leader.node.add(other.name, "elsewhere:1")
    nodes.run_until(lambda: ticket.is_done)
    assert leader.node.membership.addresses[other.name] == "elsewhere:1"
    assert leader.node.membership.voter_ids == set("abc")


def test_promoting_a_learner_beyond_max_voters_is_rejected() -> None:
    full = membership_of("abcdefghi").with_member("j", "j:1")
    assert len(full.voters) == MAX_VOTERS
    with pytest.raises(Refused):
        full.with_voter("j")


def test_leadership_transfer_elects_the_requested_member() -> None:
    nodes = Nodes("abc")
    nodes.write(b"1")
    old, chosen = nodes.wait_for_leader(), nodes.followers()[1]
    ticket = old.node.transfer_leadership(chosen.name)
    assert isinstance(old.node.propose(b"late", old.node.term).error, NotLeader)
    nodes.run_until(lambda: chosen.node.leads, seconds=0.5)
    assert ticket.error is None
    assert ticket.is_done
    nodes.write(b"2")
    assert old.roles[-1] == Leadership(1, is_leader=False)


def test_leadership_transfer_commits_pending_entries_first() -> None:
    nodes = Nodes("abc")
    old = nodes.wait_for_leader()
    tickets = [old.node.propose(b"%d" % number, old.node.term) for number in range(100)]
    old.node.transfer_leadership()
    nodes.run_until(lambda: nodes.wait_for_leader() is not old)
    assert all(ticket.error is None and ticket.is_done for ticket in tickets)


def test_leadership_transfer_to_an_unresponsive_member_times_out_and_the_leader_resumes() -> None:
    nodes = Nodes("abc")
    old, chosen = nodes.wait_for_leader(), nodes.followers()[0]
    nodes.run(0.2)
    ticket = old.node.transfer_leadership(chosen.name)
    nodes.isolate(chosen.name)
    nodes.run_until(lambda: ticket.is_done, seconds=3.0)
    assert ticket.error is not None
    assert ticket.error.code == "raft.transfer.failed"
    assert old.roles[-1] == Leadership(1, is_leader=True)
    nodes.write(b"1")


@pytest.mark.parametrize("target", ["z", "the leader"])
def test_leadership_transfer_to_the_leader_or_an_unknown_member_is_rejected(target: str) -> None:
    nodes = Nodes("abc")
    leader = nodes.wait_for_leader()
    error = leader.node.transfer_leadership(leader.name if target == "the leader" else target).error
    assert error is not None
    assert error.code == "raft.transfer.impossible"
    assert leader.node.leads


def test_cluster_data_format_version_rises_once_every_raft_member_supports_the_newer_one() -> None:
    nodes = Nodes("ab")
    initial = membership_of("abc").at_level(OLDEST_LEVEL)
    old = nodes.host("c", initial, feature_level=OLDEST_LEVEL)
    for host in (nodes["a"], nodes["b"]):
        host._initial = initial
        host.restart()
    nodes.write(b"1")
    nodes.run(1.0)
    assert nodes.wait_for_leader().node.membership.feature_level == OLDEST_LEVEL
    old.settings = changed(old.settings, feature_level=FEATURE_LEVEL)
    old.restart()
    nodes.run_until(lambda: all(host.node.membership.feature_level == FEATURE_LEVEL for host in nodes.hosts.values()))


def test_raft_member_too_old_for_the_clusters_data_format_cannot_start_or_join() -> None:
    nodes = Nodes("abc")
    nodes.write(b"1")
    nodes.run_until(lambda: all(host.node.membership.feature_level == FEATURE_LEVEL for host in nodes.hosts.values()))
    late = nodes.followers()[0]
    nodes.run(0.3)
    late.settings = changed(late.settings, feature_level=OLDEST_LEVEL)
    with pytest.raises(StackdError) as refused:
        late.restart()
    assert refused.value.code == "raft.feature_level.newer"
    del nodes.hosts[late.name]
    ticket = nodes.wait_for_leader().node.add("d", "d:1")
    nodes.run_until(lambda: ticket.is_done)
    told = replace(nodes.wait_for_leader().node.membership, feature_level=OLDEST_LEVEL)
    too_old = nodes.host("d", told, feature_level=OLDEST_LEVEL)
    nodes.run(1.0)
    assert too_old.items == []
