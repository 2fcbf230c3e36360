"""What managers have said last of a node's networks, on file: for the time after a restart, before one is there again."""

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
    """That of one data directory, `owner`."""

    def __init__(self, owner: Path) -> None:
        self._path = owner / _FILE
        self._kept: Known | None = None
        self._has_failed = False

    def read(self) -> Known:
        """None if that can't be read."""
        try:
            message: NodeNetworks = _decode(self._path.read_bytes())
        except (OSError, msgspec.DecodeError):
            return {}
        self._kept = known_after({}, message)
        return self._kept

    def keep(self, known: Known) -> None:
        """Write it down, unless it is there. What a full disk refuses is there after a later call."""
        if known is self._kept:
            return
        try:
            write_atomic(self._path, encode(NodeNetworks(generation=0, complete=True, networks=tuple(known.values()))))
            self._kept, self._has_failed = known, False
        except OSError as error:
            if not self._has_failed:  # it is tried every few seconds
                log.warning("networks not on file: error=%s", error)
            self._has_failed = True
