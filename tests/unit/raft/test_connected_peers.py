"""Tests of feature level checks between Raft peers: outdated peers are ignored, and an outdated node stops."""

from __future__ import annotations

import pytest

from stackd.base.levels import FEATURE_LEVEL, OLDEST_LEVEL
from stackd.base.records import encode
from stackd.raft.frame import Kind
from stackd.raft.message import AppendEntries, LogEntry, encode_message
from stackd.raft.peers import Connected, Hello, Received
from tests.support.raft.nodes import Host, Nodes, membership_of


def a_follower(feature_level: int) -> Host:
    """Return follower `b` of a three-member cluster, connected to `a` (this release) and `c` (the previous one)."""
    host = Nodes("").host("b", membership_of("abc").at_level(OLDEST_LEVEL), feature_level=feature_level)
    for peer, level in (("a", FEATURE_LEVEL), ("c", OLDEST_LEVEL)):
        host.events.append(Connected(peer, Hello(node=peer, cluster="cluster1", feature_level=level)))
    host.tick()
    assert host.node.connected == {"a", "c"}
    return host


def raises_the_level() -> Received:
    """Return the leader's AppendEntries message that raises the cluster to this release's level."""
    membership = membership_of("abc").at_level(FEATURE_LEVEL).at_index(1)
    entry = LogEntry(encode(membership), 1, 1, int(Kind.MEMBERS))
    message = AppendEntries(epoch=0, term=1, previous_index=0, previous_term=0, commit=0, round=0, entries=(entry,))
    return Received("a", encode_message(message))


def test_raft_node_ignores_a_peer_too_old_for_the_clusters_new_data_format_version() -> None:
    host = a_follower(feature_level=FEATURE_LEVEL)
    host.events.append(raises_the_level())
    host.tick()
    assert host.node.membership.feature_level == FEATURE_LEVEL
    assert host.node.connected == {"a"}


def test_outdated_raft_node_stops_without_storing_the_switch_to_a_data_format_it_cannot_read() -> None:
    host = a_follower(feature_level=OLDEST_LEVEL)
    host.events.append(raises_the_level())
    host.tick()
    assert host.node.failure is not None
    assert host.node.failure.code == "raft.feature_level.newer"
    host.node.close()
    host.restart()
    assert host.node.last.index == 0
    assert host.node.membership.feature_level == OLDEST_LEVEL


def test_raft_node_that_has_failed_drops_its_peers() -> None:
    host = a_follower(feature_level=OLDEST_LEVEL)
    assert host.wanted == {"a", "c"}
    host.events.append(raises_the_level())
    host.tick()
    assert host.wanted == set()


def test_raft_node_ignores_a_peer_before_the_previous_release_at_any_level(caplog: pytest.LogCaptureFixture) -> None:
    host = Nodes("").host("b", membership_of("abc").at_level(OLDEST_LEVEL - 1))
    for peer, level in (("a", OLDEST_LEVEL), ("c", OLDEST_LEVEL - 1)):
        host.events.append(Connected(peer, Hello(node=peer, cluster="cluster1", feature_level=level)))
    host.tick()
    assert host.node.connected == {"a"}
    assert "manager c runs a stackd before 2.0" in caplog.text
    assert "upgrade every manager to stackd 2.0 first" in caplog.text
