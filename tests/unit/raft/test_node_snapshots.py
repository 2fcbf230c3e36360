"""Tests of InstallSnapshot: a lagging follower receives the leader's snapshot in chunks and continues from it."""

from __future__ import annotations

import errno

import pytest

from stackd.base.errors import StackdError
from stackd.base.records import encode
from stackd.raft.consensus import InstalledSnapshot
from stackd.raft.entry import Entry
from stackd.raft.message import (
    AppendEntries,
    AppendEntriesResponse,
    InstallSnapshot,
    InstallSnapshotResponse,
    decode_message,
    encode_message,
)
from stackd.raft.peers import Received
from stackd.raft.replication import WINDOW_CHUNKS
from stackd.raft.snapshot import CHUNK_BYTES
from tests.support.raft.memory_disk import Crash, MemoryDisk, Operation, Step
from tests.support.raft.nodes import Host, Nodes

pytestmark = pytest.mark.slow

LARGE = bytes(range(256)) * 12 * 1024  # 12 chunks


def cluster_with_lagging_follower(content: bytes = LARGE) -> tuple[Nodes, Host, Host, int]:
    """Return a cluster whose leader has compacted entries that one follower, still partitioned, lacks."""
    nodes = Nodes("abc", kept_entries=0)
    nodes.write(b"1")
    leader, lagging = nodes.wait_for_leader(), nodes.followers()[0]
    nodes.run(0.2)
    nodes.isolate(lagging.name)
    nodes.write(b"2", b"3")
    index = nodes.compact(leader, content)
    nodes.write(b"4")
    return nodes, leader, lagging, index


def test_lagging_follower_installs_the_leaders_snapshot_and_catches_up() -> None:
    nodes, leader, lagging, index = cluster_with_lagging_follower()
    nodes.isolate()
    nodes.run_until(lambda: lagging.node.applied_index == leader.node.applied_index)
    assert lagging.items[-2:] == [InstalledSnapshot(index, LARGE), Entry(index + 1, 1, b"4")]
    assert lagging.data == [b"1", b"4"]


def test_installed_snapshot_survives_a_power_cut() -> None:
    nodes, leader, lagging, index = cluster_with_lagging_follower()
    nodes.isolate()
    nodes.run_until(lambda: lagging.node.applied_index == leader.node.applied_index)
    lagging.restart(kill=False)
    assert lagging.content == LARGE
    assert lagging.node.snapshot_index == index
    assert lagging.node.membership == leader.node.membership


def test_leader_limits_unacknowledged_snapshot_chunks() -> None:
    nodes, leader, _, _ = cluster_with_lagging_follower()
    nodes.isolate()
    leader.sent.clear()
    nodes.run_until(lambda: any(isinstance(message, InstallSnapshot) for message in map(decode_message, leader.sent)))
    chunks = [message for message in map(decode_message, leader.sent) if isinstance(message, InstallSnapshot)]
    assert [chunk.number for chunk in chunks] == list(range(WINDOW_CHUNKS))
    assert all(len(chunk.data) <= CHUNK_BYTES for chunk in chunks)


def test_sending_a_large_snapshot_does_not_trigger_an_election() -> None:
    nodes, leader, lagging, _ = cluster_with_lagging_follower(LARGE * 2)
    nodes.isolate()
    nodes.run_until(lambda: lagging.node.applied_index == leader.node.applied_index, seconds=30.0)
    assert leader.node.leads
    assert {host.node.term for host in nodes.hosts.values()} == {1}


def test_interrupted_snapshot_transfer_restarts() -> None:
    nodes, leader, lagging, index = cluster_with_lagging_follower()
    nodes.isolate()
    nodes.run_until(lambda: lagging.node._snapshot_receiver._next_number >= 3)
    nodes.isolate(lagging.name)
    nodes.run(0.1)
    nodes.isolate()
    nodes.run_until(lambda: lagging.node.applied_index == leader.node.applied_index)
    assert InstalledSnapshot(index, LARGE) in lagging.items


def test_newer_snapshot_replaces_one_that_is_being_sent() -> None:
    nodes, leader, lagging, _ = cluster_with_lagging_follower()
    nodes.isolate()
    nodes.run_until(lambda: lagging.node._snapshot_receiver._next_number >= 3)
    newer = nodes.compact(leader, b"newer")
    nodes.run_until(lambda: lagging.node.applied_index == leader.node.applied_index)
    assert InstalledSnapshot(newer, b"newer") in lagging.items


def test_follower_with_a_full_disk_installs_the_snapshot_once_space_is_freed() -> None:
    nodes, leader, lagging, index = cluster_with_lagging_follower()
    lagging.disk.capacity_bytes = 3 * CHUNK_BYTES
    nodes.isolate()
    nodes.run(1.0)
    assert lagging.node.failure is None
    assert not any(isinstance(item, InstalledSnapshot) for item in lagging.items)
    lagging.disk.capacity_bytes = None
    nodes.run_until(lambda: lagging.node.applied_index == leader.node.applied_index)
    assert InstalledSnapshot(index, LARGE) in lagging.items


def responses_to(follower: Host, *chunks: InstallSnapshot) -> list[object]:
    """Deliver snapshot chunks from the leader, and return the follower's responses."""
    follower.sent.clear()
    follower.events += [Received(follower.node.leader, encode_message(chunk)) for chunk in chunks]
    follower.tick()
    return [decode_message(message) for message in follower.sent]


def a_chunk(host: Host, *, index: int = 50, number: int = 0, term: int = 1, is_last: bool = False) -> InstallSnapshot:
    return InstallSnapshot(
        epoch=0,
        term=term,
        index=index,
        snapshot_term=1,
        membership=encode(host.node.membership),
        number=number,
        data=b"piece",
        is_last=is_last,
        round=7,
    )


def replicated_cluster() -> tuple[Nodes, Host]:
    nodes = Nodes("abc")
    nodes.write(b"1", b"2")
    nodes.run(0.3)
    return nodes, nodes.followers()[0]


def test_follower_does_not_install_a_snapshot_below_its_commit_index() -> None:
    _, follower = replicated_cluster()
    stale = responses_to(follower, a_chunk(follower, index=2, is_last=True))
    assert stale == [AppendEntriesResponse(epoch=0, term=1, next_index=4, round=7, success=True, reset=False)]
    assert follower.node.snapshot_index == 0


def test_follower_ignores_an_out_of_order_chunk_and_requests_the_expected_one() -> None:
    _, follower = replicated_cluster()
    responses = responses_to(follower, a_chunk(follower), a_chunk(follower, number=2), a_chunk(follower, number=1))
    assert [answer.next_number for answer in responses if isinstance(answer, InstallSnapshotResponse)] == [1, 1, 2]


def test_follower_that_missed_the_start_of_a_snapshot_transfer_requests_the_first_chunk() -> None:
    _, follower = replicated_cluster()
    assert responses_to(follower, a_chunk(follower, number=5))[0] == InstallSnapshotResponse(
        epoch=0, term=1, index=50, next_number=0, round=7
    )


def test_follower_rejects_a_snapshot_chunk_from_an_older_term() -> None:
    _, follower = replicated_cluster()
    (answer,) = responses_to(follower, a_chunk(follower, term=0))
    assert not isinstance(answer, AppendEntriesResponse | InstallSnapshotResponse)


def test_installed_snapshot_replaces_a_conflicting_log_tail() -> None:
    nodes, leader, lagging, _ = cluster_with_lagging_follower()
    tail = AppendEntries(epoch=0, term=1, previous_index=2, previous_term=1, commit=0, round=0, entries=((b"x", 3, 1),))  # type: ignore[arg-type]
    lagging.events.append(Received(leader.name, encode_message(tail)))
    nodes.isolate()
    nodes.run_until(lambda: lagging.node.applied_index == leader.node.applied_index)
    assert lagging.node.last == leader.node.last


def test_snapshot_installation_is_atomic_across_a_crash() -> None:
    nodes, leader, lagging, index = cluster_with_lagging_follower(b"the state")
    began = len(lagging.disk.journal)
    nodes.isolate()
    nodes.run_until(lambda: lagging.node.applied_index == leader.node.applied_index)
    whole, outcomes = lagging.disk, set()
    for count in range(began, len(whole.journal)):
        lagging.disk = MemoryDisk.after_crash(whole.journal[:count], Crash(keep_unsynced=count % 2 == 0))
        lagging.start()
        outcomes.add((lagging.node.snapshot_index, lagging.content))
        lagging.node.close()
    assert outcomes == {(0, None), (index, b"the state")}


def test_slightly_lagging_follower_catches_up_from_retained_entries_after_compaction() -> None:
    nodes = Nodes("abc", kept_entries=10)
    lagging = nodes.followers()[0]
    nodes.write(*(b"%d" % number for number in range(50)))
    nodes.run(0.2)
    nodes.isolate(lagging.name)
    nodes.write(b"x", b"y")
    nodes.compact(nodes.wait_for_leader())
    nodes.isolate()
    nodes.run_until(lambda: lagging.node.applied_index == nodes.wait_for_leader().node.applied_index)
    assert not any(isinstance(item, InstalledSnapshot) for item in lagging.items)


def test_sole_raft_member_drops_all_compacted_entries_and_sends_its_snapshot_to_a_new_member() -> None:
    nodes = Nodes("a")
    nodes.write(b"x", b"y")
    leader = nodes.wait_for_leader()
    nodes.compact(leader)
    ticket = leader.node.add("b", "b:1")
    nodes.run_until(lambda: ticket.is_done)
    new = nodes.host("b", leader.node.membership)
    nodes.run_until(lambda: "b" in leader.node.membership.voter_ids)
    assert isinstance(new.items[0], InstalledSnapshot)


def test_membership_is_restored_from_the_snapshot() -> None:
    nodes = Nodes("abc", kept_entries=0)
    leader = nodes.wait_for_leader()
    ticket = leader.node.add("d", "d:1")
    nodes.run_until(lambda: ticket.is_done)
    new = nodes.host("d", leader.node.membership)
    nodes.run_until(lambda: "d" in leader.node.membership.voter_ids)
    nodes.run(0.3)
    nodes.compact(new)
    new.restart()
    assert new.node.membership == leader.node.membership


def test_leader_with_a_corrupt_snapshot_keeps_running_and_does_not_send_it() -> None:
    nodes, leader, lagging, _ = cluster_with_lagging_follower()
    name = next(name for name in leader.disk.names() if name.startswith("snapshot-"))
    whole = leader.disk.read(name)
    leader.disk.overwrite(name, whole[:2000] + bytes([whole[2000] ^ 1]) + whole[2001:])
    nodes.isolate()
    nodes.run(1.0)
    assert leader.node.failure is None
    assert not any(isinstance(item, InstalledSnapshot) for item in lagging.items)


def test_disk_error_during_snapshot_install_stops_the_node_and_restart_completes_it() -> None:
    nodes, _, lagging, _ = cluster_with_lagging_follower(b"the state")

    def fail(operation: Operation) -> None:
        if operation.step is Step.RENAME and operation.new_name.startswith("snapshot-"):
            raise OSError(errno.EIO, "input/output error")

    lagging.disk.fail = fail
    nodes.isolate()
    nodes.run_until(lambda: lagging.node.failure is not None)
    assert lagging.node.failure is not None
    assert lagging.node.failure.code == "raft.log.unusable"
    lagging.disk.fail = lambda operation: None
    lagging.restart()
    assert lagging.content == b"the state"


def test_local_snapshot_is_discarded_if_a_newer_one_was_installed_meanwhile() -> None:
    nodes, leader, lagging, index = cluster_with_lagging_follower()
    job = lagging.node.begin_snapshot(lagging.node.applied_index)
    assert job is not None
    nodes.isolate()
    nodes.run_until(lambda: lagging.node.applied_index == leader.node.applied_index)
    job.write([b"old"])
    lagging.node.finish_snapshot(job)
    assert [name for name in lagging.disk.names() if name.startswith("snapshot-")] == [f"snapshot-{index:016d}"]


def test_snapshot_write_fails_on_a_full_disk_and_the_log_stays_usable() -> None:
    nodes = Nodes("a")
    nodes.write(b"1")
    host = nodes["a"]
    job = host.node.begin_snapshot(host.node.applied_index)
    assert job is not None
    host.disk.capacity_bytes = 0
    with pytest.raises(StackdError):
        job.write([b"state"])
    host.disk.capacity_bytes = None
    nodes.write(b"2")
