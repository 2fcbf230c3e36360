"""The last desired state of a node's networks on disk. It is used after a restart, until a manager is reachable."""

from __future__ import annotations

import logging
from pathlib import Path

import msgspec

from stackd.base.records import decoder, encode
from stackd.net.desired_state import DesiredNetworks, NodeNetworks, merge_update
from stackd.util.files import write_atomic

log = logging.getLogger(__name__)

_FILE = "networks"

_decode = decoder(NodeNetworks).decode


class NetworkStateFile:
    """The file in the daemon's data directory `owner` that stores the networks last received from managers, for use after a
    restart.
    """

    def __init__(self, owner: Path) -> None:
        self._path = owner / _FILE
        self._saved: DesiredNetworks | None = None
        self._has_failed = False

    def read(self) -> DesiredNetworks:
        """Return the desired state of this node's networks as last saved to disk, or an empty mapping if the file can't be
        read.
        """
        try:
            message: NodeNetworks = _decode(self._path.read_bytes())
        except OSError, msgspec.DecodeError:
            return {}
        self._saved = merge_update({}, message)
        return self._saved

    def save(self, networks: DesiredNetworks) -> None:
        """Write the desired state of this node's networks to disk if it has changed. After an error such as a full disk, the
        next call retries.
        """
        if networks is self._saved:
            return
        try:
            write_atomic(self._path, encode(NodeNetworks(generation=0, complete=True, networks=tuple(networks.values()))))
            self._saved, self._has_failed = networks, False
        except OSError as error:
            if not self._has_failed:  # log only once, since this is retried every few seconds
                log.warning("failed to save the network state to disk: error=%s", error)
            self._has_failed = True
