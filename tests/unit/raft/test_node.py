"""Tests of the Raft node in virtual time: elections, replication, reads, restarts and request results."""

from __future__ import annotations

import errno

import pytest

from stackd.raft.consensus import Leadership, NotLeader, OutcomeUnknown
from stackd.raft.entry import Entry, StorageFailed
from stackd.raft.message import AppendEntries, StaleTerm, decode_message, encode_message
from stackd.raft.peers import Received
from stackd.raft.wal import LogUnusable
from tests.support.raft.memory_disk import Operation, Step
from tests.support.raft.nodes import Nodes


def fail_syncs(operation: Operation) -> None:
    if operation.step is Step.SYNC:
        raise OSError(errno.EIO, "input/output error")


def test_three_raft_nodes_elect_one_leader_and_replicate_its_entries() -> None:
    nodes = Nodes("abc")
    nodes.write(b"1", b"2", b"3")
    nodes.run(0.3)
    assert [host.data for host in nodes.hosts.values()] == [[b"1", b"2", b"3"]] * 3
    assert sum(host.node.leads for host in nodes.hosts.values()) == 1


def test_leadership_is_announced_after_the_no_op_entry_is_applied() -> None:
    nodes = Nodes("abc")
    leader = nodes.wait_for_leader()
    assert leader.items == [Entry(1, 1, b"")]
    assert leader.roles == [Leadership(1, is_leader=True)]


def test_follower_rejects_proposals_and_reads_and_names_the_leader() -> None:
    nodes = Nodes("abc")
    leader, follower = nodes.wait_for_leader(), nodes.followers()[0]
    nodes.run(0.2)
    for ticket in (follower.node.propose(b"1", follower.node.term), follower.node.read()):
        assert isinstance(ticket.error, NotLeader)
        assert leader.name in ticket.error.message


def test_leader_rejects_a_proposal_for_an_earlier_term() -> None:
    nodes = Nodes("abc")
    leader = nodes.wait_for_leader()
    assert isinstance(leader.node.propose(b"1", leader.node.term - 1).error, NotLeader)


def test_partitioned_leader_steps_down_and_fails_proposals_with_outcome_unknown() -> None:
    nodes = Nodes("abc")
    nodes.write(b"1")
    old = nodes.wait_for_leader()
    nodes.isolate(old.name)
    lost, read = old.node.propose(b"lost", old.node.term), old.node.read()
    nodes.run_until(lambda: lost.is_done and read.is_done, seconds=1.5)
    assert isinstance(lost.error, OutcomeUnknown)
    assert isinstance(read.error, NotLeader)
    assert old.roles[-1] == Leadership(1, is_leader=False)


def test_partitioned_leaders_uncommitted_entries_are_overwritten_when_it_rejoins() -> None:
    nodes = Nodes("abc")
    nodes.write(b"1")
    old = nodes.wait_for_leader()
    nodes.isolate(old.name)
    old.node.propose(b"lost", old.node.term)
    nodes.run_until(lambda: not old.node.leads)
    nodes.write(b"2")
    nodes.isolate()
    nodes.run(1.0)
    assert [host.data for host in nodes.hosts.values()] == [[b"1", b"2"]] * 3


def test_reconnecting_follower_does_not_depose_the_leader() -> None:
    nodes = Nodes("abc")
    leader, away = nodes.wait_for_leader(), nodes.followers()[0]
    nodes.isolate(away.name)
    nodes.run(5.0)
    nodes.isolate()
    nodes.run(2.0)
    assert leader.node.leads
    assert leader.node.term == away.node.term == 1


def test_new_leader_is_elected_within_a_second_of_a_leader_crash() -> None:
    nodes = Nodes("abc")
    old = nodes.wait_for_leader()
    nodes.run(0.5)
    died_at = nodes.now
    nodes.isolate(old.name)
    nodes.run_until(lambda: any(host.node.leads for host in nodes.hosts.values() if host is not old))
    assert nodes.now - died_at < 0.6


def test_acknowledged_entries_survive_a_power_cut_on_all_nodes() -> None:
    nodes = Nodes("abc")
    nodes.write(b"1", b"2")
    for host in nodes.hosts.values():
        host.restart(kill=False)
    nodes.wait_for_leader()
    nodes.run(0.3)
    assert [host.data for host in nodes.hosts.values()] == [[b"1", b"2"]] * 3


def test_raft_vote_survives_a_restart() -> None:
    nodes = Nodes("abc")
    nodes.wait_for_leader()
    for host in nodes.hosts.values():
        host.restart()
        assert host.node.term == 1
        assert host.node._journal.getVotedForNodeId() is not None


def test_follower_sends_no_acknowledgement_before_its_wal_is_synced() -> None:
    nodes = Nodes("abc")
    leader, follower = nodes.wait_for_leader(), nodes.followers()[0]
    nodes.run(0.3)
    follower.sent.clear()
    follower.disk.fail = fail_syncs
    leader.node.propose(b"1", leader.node.term)
    nodes.run(0.05)
    assert follower.sent == []
    assert isinstance(follower.node.failure, LogUnusable)


def test_leader_stops_after_a_failed_sync_and_another_node_takes_over() -> None:
    nodes = Nodes("abc")
    nodes.write(b"1")
    old = nodes.wait_for_leader()
    old.disk.fail = fail_syncs
    ticket = old.node.propose(b"2", old.node.term)
    nodes.run(0.05)
    assert isinstance(ticket.error, OutcomeUnknown)
    assert isinstance(old.node.propose(b"3", 1).error, LogUnusable)
    assert old.roles[-1] == Leadership(1, is_leader=False)
    assert nodes.wait_for_leader() is not old
    nodes.write(b"4")


def test_leader_with_a_full_disk_rejects_the_proposal_and_steps_down() -> None:
    nodes = Nodes("abc")
    nodes.write(b"1")
    old = nodes.wait_for_leader()
    old.disk.capacity_bytes = 0
    ticket = old.node.propose(b"2", old.node.term)
    nodes.run(0.05)
    assert isinstance(ticket.error, StorageFailed)
    assert nodes.wait_for_leader() is not old
    old.disk.capacity_bytes = None
    nodes.write(b"3")
    nodes.run(0.5)
    assert [host.data for host in nodes.hosts.values()] == [[b"1", b"3"]] * 3


def test_follower_with_a_full_disk_catches_up_when_space_is_freed() -> None:
    nodes = Nodes("abc")
    follower = nodes.followers()[0]
    follower.disk.capacity_bytes = 0
    nodes.write(b"1")
    nodes.run(0.5)
    assert follower.data == []
    follower.disk.capacity_bytes = None
    nodes.run(0.5)
    assert follower.data == [b"1"]
    assert follower.node.failure is None


def test_linearizable_read_waits_for_a_majority_to_confirm_leadership() -> None:
    nodes = Nodes("abc")
    nodes.write(b"1")
    leader = nodes.wait_for_leader()
    ticket = leader.node.read()
    leader.tick()
    assert not ticket.is_done
    nodes.run(0.03)
    assert ticket.index == 2


def test_linearizable_reads_that_arrive_together_share_one_round_of_raft_heartbeats() -> None:
    nodes = Nodes("abc")
    leader = nodes.wait_for_leader()
    nodes.run(0.3)
    before = leader.node._replication.round
    tickets = [leader.node.read() for _ in range(50)]
    nodes.run(0.05)
    assert all(ticket.index == 1 for ticket in tickets)
    assert leader.node._replication.round == before + 1


def test_raft_leader_may_sleep_until_the_next_heartbeat_only_while_no_request_is_pending() -> None:
    nodes = Nodes("abc")
    leader = nodes.wait_for_leader()
    nodes.run(0.3)
    assert [host.name for host in nodes.hosts.values() if host.node.is_idle_leader] == [leader.name]
    for ask in (leader.node.read, lambda: leader.node.propose(b"1", leader.node.term), leader.node.transfer_leadership):
        assert leader.node.is_idle_leader
        ticket = ask()
        leader.tick()
        assert not leader.node.is_idle_leader
        nodes.run_until(lambda ticket=ticket: ticket.is_done)
        nodes.run(0.3)


def test_raft_leader_may_sleep_between_heartbeats_with_a_disconnected_follower_not_a_lagging_one() -> None:
    nodes = Nodes("abc")
    leader, away = nodes.wait_for_leader(), nodes.followers()[0]
    nodes.isolate(away.name)
    nodes.run(0.3)
    nodes.write(b"1")
    nodes.run(0.3)
    assert leader.node.is_idle_leader
    nodes.isolate()
    nodes.run(0.01)
    assert not leader.node.is_idle_leader
    nodes.run(0.3)
    assert leader.node.is_idle_leader


def test_leader_sends_many_entries_in_one_append_message() -> None:
    nodes = Nodes("abc")
    leader = nodes.wait_for_leader()
    nodes.run(0.3)
    leader.sent.clear()
    for number in range(500):
        leader.node.propose(b"%d" % number, leader.node.term)
    leader.tick()
    appends = [message for message in map(decode_message, leader.sent) if isinstance(message, AppendEntries)]
    assert [len(message.entries) for message in appends] == [500, 500]


def test_leader_limits_unacknowledged_bytes_to_a_slow_follower() -> None:
    nodes = Nodes("abc")
    leader, slow = nodes.wait_for_leader(), nodes.followers()[0]
    nodes.run(0.3)
    nodes.in_flight.clear()
    del nodes.hosts[slow.name]
    for _ in range(40):
        leader.node.propose(b"x" * 500_000, leader.node.term)
    leader.tick()
    to_slow = sum(len(message) for _, receiver, message in nodes.in_flight if receiver == slow.name)
    assert 4_000_000 < to_slow < 6_000_000


def test_message_from_an_older_term_gets_a_stale_term_response() -> None:
    nodes = Nodes("abc")
    leader = nodes.wait_for_leader()
    nodes.run(0.2)
    stale = AppendEntries(epoch=0, term=0, previous_index=0, previous_term=0, commit=0, round=0)
    leader.sent.clear()
    leader.events.append(Received(nodes.followers()[0].name, encode_message(stale)))
    leader.tick()
    assert StaleTerm(epoch=0, term=1) in map(decode_message, leader.sent)


def test_raft_node_ignores_messages_from_the_other_side_of_a_forced_recovery_from_quorum_loss() -> None:
    nodes = Nodes("abc")
    leader = nodes.wait_for_leader()
    nodes.run(0.2)
    leader.events.append(Received(nodes.followers()[0].name, encode_message(StaleTerm(epoch=1, term=99))))
    leader.tick()
    assert leader.node.term == 1


@pytest.mark.parametrize("garbage", [b"", b"\x00", b"\xc1" * 100, b"\x93\x05\x00\x00"])
def test_raft_node_drops_malformed_messages(garbage: bytes) -> None:
    nodes = Nodes("abc")
    leader = nodes.wait_for_leader()
    nodes.run(0.2)
    leader.events.append(Received(nodes.followers()[0].name, garbage))
    nodes.write(b"1")
    assert leader.node.failure is None


def test_raft_node_stops_when_a_leader_conflicts_with_committed_entries() -> None:
    nodes = Nodes("abc")
    nodes.write(b"1", b"2")
    nodes.run(0.3)
    victim, other = nodes.followers()
    lie = AppendEntries(epoch=0, term=9, previous_index=1, previous_term=1, commit=0, round=0, entries=((b"x", 2, 9),))  # type: ignore[arg-type]
    victim.events.append(Received(other.name, encode_message(lie)))
    victim.tick()
    assert victim.node.failure is not None
    assert victim.node.failure.code == "raft.log.contradicted"


def test_closing_a_raft_node_fails_pending_proposals() -> None:
    nodes = Nodes("abc")
    leader = nodes.wait_for_leader()
    ticket = leader.node.propose(b"1", leader.node.term)
    leader.node.close()
    assert isinstance(ticket.error, OutcomeUnknown)
