"""Keeps a node's WireGuard device in the state that the managers ask for."""

from __future__ import annotations

import logging
from pathlib import Path

from stackd.net.desired_state import NodeNetworks, WireGuardPeer
from stackd.net.overlay.wireguard import WireGuard

log = logging.getLogger(__name__)


class NodeEncryption:
    """The encryption of the daemon with the data directory `owner`. Not thread-safe. Errors are logged; `sync` retries."""

    def __init__(self, owner: Path) -> None:
        self.wireguard = WireGuard(owner)
        self.peers: tuple[WireGuardPeer, ...] | None = None
        """None until a manager has sent them."""
        self._key_round = 0

    def merge(self, message: NodeNetworks) -> None:
        """Take the peers from a manager's update, if it has any."""
        if message.peers is not None:
            self.peers = message.peers
            self._key_round = message.key_round

    def sync(self, *, has_encrypted_network: bool) -> None:
        """Configure the WireGuard peers while a local task is on an encrypted network, and remove them otherwise."""
        if self.peers is None or not self.wireguard.key:
            return
        try:
            self.wireguard.sync(self.peers if has_encrypted_network else (), self._key_round)
        except OSError as error:
            log.warning("failed to configure WireGuard, encrypted networks cannot reach other nodes: error=%s", error)

    def retry_handshakes(self) -> None:
        try:
            self.wireguard.retry_handshakes()
        except OSError as error:
            log.warning("failed to retry WireGuard handshakes after a key rotation: error=%s", error)
