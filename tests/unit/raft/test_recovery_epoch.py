"""Tests of recovery from quorum loss: the cluster continues with one member and ignores members of the old epoch."""

from __future__ import annotations

from stackd.base.levels import FEATURE_LEVEL
from stackd.raft.frame import RaftIdentity
from stackd.raft.membership import Membership
from stackd.raft.restore import recover_disk
from stackd.raft.storage import open_storage
from tests.support.builders.raft import SEALER
from tests.support.raft.memory_disk import Crash, MemoryDisk
from tests.support.raft.nodes import Host, Nodes, membership_of


def recovered(nodes: Nodes, name: str) -> Host:
    """Stop a member, force it to be the only member, and restart it."""
    host = nodes[name]
    host.node.close()
    host.disk = host.disk.after_kill()
    recover_disk(host.disk, SEALER, RaftIdentity("cluster1", name), membership_of("abc"))
    host.restart()
    return host


def test_member_recovered_from_quorum_loss_becomes_leader_with_its_whole_log() -> None:
    nodes = Nodes("abc")
    nodes.write(b"1", b"2")
    nodes.run(0.3)
    nodes.isolate("a", "b", "c")
    alone = recovered(nodes, "a")
    nodes.run_until(lambda: alone.node.leads)
    assert alone.data == [b"1", b"2"]
    assert alone.node.membership == Membership(epoch=1, voters=(("a", "a:1"),), feature_level=FEATURE_LEVEL, index=4)
    ticket = alone.node.propose(b"3", alone.node.term)
    nodes.run_until(lambda: ticket.is_done)
    assert alone.data == [b"1", b"2", b"3"]


def test_members_from_before_quorum_recovery_neither_depose_the_new_leader_nor_get_entries() -> None:
    nodes = Nodes("abc")
    nodes.write(b"1")
    nodes.run(0.3)
    nodes.isolate("a", "b", "c")
    alone = recovered(nodes, "a")
    nodes.run_until(lambda: alone.node.leads)
    term = alone.node.term
    nodes.isolate("c")
    nodes.run(5.0)
    assert alone.node.leads
    assert alone.node.term == term
    ticket = alone.node.propose(b"2", term)
    nodes.run_until(lambda: ticket.is_done)
    nodes.run(2.0)
    assert nodes["b"].data == [b"1"]
    assert not nodes["b"].node.leads
    assert nodes["b"].node.membership.epoch == 0


def test_new_member_can_join_after_quorum_recovery() -> None:
    nodes = Nodes("abc")
    nodes.write(b"1")
    nodes.run(0.3)
    nodes.isolate("a", "b", "c")
    alone = recovered(nodes, "a")
    nodes.run_until(lambda: alone.node.leads)
    for name in "bc":
        nodes[name].node.close()
        del nodes.hosts[name]
    nodes.isolate()
    ticket = alone.node.add("d", "d:1")
    nodes.run_until(lambda: ticket.is_done)
    new = nodes.host("d", alone.node.membership)
    nodes.run_until(lambda: "d" in alone.node.membership.voter_ids)
    nodes.run(0.3)
    assert new.data == [b"1"]


def test_quorum_recovery_works_after_a_crash_during_snapshot_installation() -> None:
    """The WAL may already record a received snapshot whose file has not been renamed into place."""
    nodes = Nodes("abc", kept_entries=0)
    away = nodes.followers()[0]
    nodes.isolate(away.name)
    nodes.write(b"1", b"2")
    index = nodes.compact(nodes.wait_for_leader())
    before = len(away.disk.journal)
    nodes.isolate()
    nodes.run_until(lambda: away.node.snapshot_index == index)
    found = set()
    for end in range(before, len(away.disk.journal) + 1):
        disk = MemoryDisk.after_crash(away.disk.journal[:end], Crash())
        recover_disk(disk, SEALER, RaftIdentity("cluster1", away.name), membership_of("abc"))
        opened = open_storage(disk, SEALER, RaftIdentity("cluster1", away.name), membership_of("abc"))
        assert opened.journal.membership.voter_ids == {away.name}
        found.add(opened.content)
    assert found == {None, b"state"}
