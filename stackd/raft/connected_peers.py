"""Tracks connected Raft peers and ignores those whose stackd version is too old to read the cluster's data.

The Raft membership records a feature level: the data format version that entries, files and messages may require. No messages
are exchanged with a peer below that level, even if the level rises while the peer is connected. The leader raises the level
only when every member supports it, so this affects only members that were downgraded. A peer before the previous release is
ignored whatever the membership's level is, because a leader converts the records to that release's level at once.
"""

from __future__ import annotations

import logging

from stackd.base.levels import OLDEST_LEVEL
from stackd.base.versions import describe_outdated, upgrade_hint
from stackd.raft.hardened import HardenedSyncObj
from stackd.raft.journal import Journal
from stackd.raft.peers import Hello
from stackd.raft.replication import Replication

log = logging.getLogger(__name__)


class ConnectedPeers:
    """The connected peers that one Raft node may exchange messages with. `levels` maps each to the highest data format version
    (feature level) that it supports.
    """

    def __init__(self, raft: HardenedSyncObj, journal: Journal, replication: Replication) -> None:
        self.levels: dict[str, int] = {}
        self._raft = raft
        self._journal = journal
        self._replication = replication

    def connected(self, peer: str, hello: Hello) -> None:
        if hello.feature_level < OLDEST_LEVEL:
            log.warning(
                "ignoring a Raft peer: %s; %s: feature_level=%d",
                describe_outdated(f"manager {peer}"),
                upgrade_hint("every manager"),
                hello.feature_level,
            )
            return
        if hello.feature_level < self._journal.membership.feature_level:
            _log_outdated_peer(peer, hello.feature_level)
            return
        self.levels[peer] = hello.feature_level
        self._raft.connected(peer)
        self._replication.connected(peer)

    def disconnected(self, peer: str) -> None:
        self.levels.pop(peer, None)
        self._raft.disconnected(peer)
        self._replication.disconnected(peer)

    def drop_outdated(self) -> None:
        """Stop exchanging Raft messages with peers whose stackd is too old for the data format version that the cluster now
        requires.
        """
        needed = self._journal.membership.feature_level
        for peer, level in list(self.levels.items()):
            if level < needed:
                _log_outdated_peer(peer, level)
                self.disconnected(peer)

    def replay_connections(self) -> None:
        """Report every connected peer to the pysyncobj Raft library again, after the library's state was reset."""
        for peer in self.levels:
            self._raft.connected(peer)


def _log_outdated_peer(peer: str, level: int) -> None:
    log.warning("ignoring Raft peer with an outdated stackd version: peer=%s feature_level=%d", peer, level)
