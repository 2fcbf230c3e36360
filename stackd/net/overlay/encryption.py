"""Keeps a node's WireGuard device in the state that the managers ask for.

That state is saved before it is applied or reported, so that a node never falls back to clear text after a restart or reboot.
"""

from __future__ import annotations

import logging
import os
from pathlib import Path

import msgspec

from stackd.base.records import encode
from stackd.engine.state.networks.encryption import NO_NFTABLES, NOT_ROOT
from stackd.engine.state.values import tunnel_stage
from stackd.engine.state.values.tunnel_stage import TunnelStage
from stackd.net.constants import WIREGUARD_DEVICE_PREFIX
from stackd.net.desired_state import NO_ENCRYPTION, DesiredEncryption, NodeNetworks
from stackd.net.kernel.nftables import has_nft
from stackd.net.overlay.wireguard import WireGuard, wireguard_obstacle
from stackd.util.files import write_atomic

log = logging.getLogger(__name__)


def encryption_obstacle() -> str:
    """Return the reason why this host, which is in no cluster yet, couldn't encrypt its tasks' traffic, or ""."""
    if os.geteuid() != 0:
        return NOT_ROOT
    if not has_nft():
        return NO_NFTABLES
    try:
        return wireguard_obstacle(f"{WIREGUARD_DEVICE_PREFIX}{os.getpid()}")
    except OSError as error:
        return f"cannot create a WireGuard device: {error}"


def read_desired(owner: Path) -> DesiredEncryption:
    """Return the state that the daemon with the data directory `owner` has saved."""
    try:
        return msgspec.msgpack.decode(_path(owner).read_bytes(), type=DesiredEncryption)
    except FileNotFoundError:
        return NO_ENCRYPTION
    except (OSError, msgspec.DecodeError) as error:
        log.warning("failed to read the WireGuard peers, other nodes are unreachable until a manager answers: error=%s", error)
        return DesiredEncryption(stage=TunnelStage.ON)


class NodeEncryption:
    """The encryption of the daemon with the data directory `owner`. Not thread-safe. Errors are logged; `sync` retries."""

    def __init__(self, owner: Path) -> None:
        self.wireguard = WireGuard(owner)
        self._owner = owner
        self.desired = self._saved = read_desired(owner)
        self._applied_stage = self._saved.stage
        self._is_known = self._saved != NO_ENCRYPTION
        """False until a manager has spoken. Until then the device and the key are left alone: the round is unknown."""
        self._obstacle = ""
        self._error = ""

    def open(self) -> None:
        """Check that WireGuard is available, and load this node's key."""
        before, self._obstacle = self._obstacle, self.wireguard.open()
        if self._obstacle and self._obstacle != before:
            log.info("this node cannot encrypt traffic to other nodes: reason=%s", self._obstacle)

    @property
    def features(self) -> tuple[str, ...]:
        """Return the strings that tell managers this node's stage, and what keeps it from encrypting."""
        stage = f"{tunnel_stage.STAGE}{self._applied_stage.value}"
        if error := self._obstacle or self._error:
            return (stage, f"{tunnel_stage.ERROR}{error}")
        return (stage,)

    def merge(self, message: NodeNetworks) -> None:
        """Take the peers and the stage from a manager's update, if it has them."""
        if message.peers is not None:
            self.desired = DesiredEncryption(peers=message.peers, key_round=message.key_round, stage=message.tunnel_stage)
            self._is_known = True

    def sync(self, *, has_encrypted_network: bool, repairs: bool = False) -> None:
        """Save the desired state. Configure the WireGuard peers while the cluster or a local task's network needs them, and
        remove them otherwise.
        """
        if not self._is_known:
            return
        error = self._save()
        is_needed = has_encrypted_network or self.desired.stage is not TunnelStage.OFF
        peers = self.desired.peers if is_needed else ()
        try:
            if self.wireguard.key:
                self.wireguard.sync(peers, self.desired.key_round, has_encrypted_network=has_encrypted_network, repairs=repairs)
        except OSError as failure:
            error = f"cannot configure WireGuard: {failure.strerror or failure}"
        if error and error != self._error:
            log.warning("encrypted traffic may not reach other nodes: error=%s", error)
        self._error = error

    def confirm_stage(self) -> None:
        """Record that the networks and the packet filter follow the desired stage."""
        if self._saved == self.desired:
            self._applied_stage = self.desired.stage

    def retry_handshakes(self) -> None:
        try:
            self.wireguard.retry_handshakes()
        except OSError as error:
            log.warning("failed to retry WireGuard handshakes: error=%s", error)

    def _save(self) -> str:
        """Write the desired state to disk if it has changed. Return the error, or ""."""
        if self.desired != self._saved:
            try:
                write_atomic(_path(self._owner), encode(self.desired), durable=True)
            except OSError as error:
                return f"cannot save the WireGuard peers: {error.strerror}"
            self._saved = self.desired
        return ""


def _path(owner: Path) -> Path:
    return owner / "wireguard-peers"
