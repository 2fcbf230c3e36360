"""The last desired state of a node's networks on disk. It is used after a restart, until a manager is reachable."""

from __future__ import annotations

import logging
from pathlib import Path

import msgspec

from stackd.base.records import decoder, encode
from stackd.net.desired_state import Known, NodeNetworks, known_after
from stackd.util.files import write_atomic

log = logging.getLogger(__name__)

_FILE = "networks"

_decode = decoder(NodeNetworks).decode


class KnownFile:
    """The saved network state of the data directory `owner`."""

    def __init__(self, owner: Path) -> None:
        self._path = owner / _FILE
        self._kept: Known | None = None
        self._has_failed = False

    def read(self) -> Known:
        """Return the saved networks, or an empty mapping if the file can't be read."""
        try:
            message: NodeNetworks = _decode(self._path.read_bytes())
        except (OSError, msgspec.DecodeError):
            return {}
        self._kept = known_after({}, message)
        return self._kept

    def keep(self, known: Known) -> None:
        """Save the networks if they have changed. After an error such as a full disk, the next call retries."""
        if known is self._kept:
            return
        try:
            write_atomic(self._path, encode(NodeNetworks(generation=0, complete=True, networks=tuple(known.values()))))
            self._kept, self._has_failed = known, False
        except OSError as error:
            if not self._has_failed:  # log only once, since this is retried every few seconds
                log.warning("failed to save the network state to disk: error=%s", error)
            self._has_failed = True
