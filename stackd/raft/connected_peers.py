"""Tracks connected Raft peers and ignores those that are too old for the cluster's feature level.

Entries, files and messages may require the feature level recorded in the membership. No messages are exchanged with a peer
below that level, even if the level rises while the peer is connected. The leader raises the level only when every member
supports it, so this affects only members that were downgraded.
"""

from __future__ import annotations

import logging

from stackd.raft.hardened import HardenedSyncObj
from stackd.raft.journal import Journal
from stackd.raft.peers import Hello
from stackd.raft.replication import Replication

log = logging.getLogger(__name__)


class ConnectedPeers:
    """The usable connections of one Raft node. `levels` maps each connected peer to its feature level."""

    def __init__(self, raft: HardenedSyncObj, journal: Journal, replication: Replication) -> None:
        self.levels: dict[str, int] = {}
        self._raft = raft
        self._journal = journal
        self._replication = replication

    def connected(self, peer: str, hello: Hello) -> None:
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
        """Stop talking to peers that are below the feature level of the new membership."""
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
