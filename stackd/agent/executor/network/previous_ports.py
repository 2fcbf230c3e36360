"""Remembers the ports on which each service's last local task listened. Its successor gets traffic once it listens there too.

The ports are stored on disk, because the daemon may restart in between. They are only a hint: without them, the next task gets
traffic at once.
"""

from __future__ import annotations

import logging
from collections.abc import Set
from pathlib import Path

import msgspec

from stackd.util.files import write_atomic

log = logging.getLogger(__name__)

MAX_SERVICES = 1_000
"""Maximum number of services whose last listening ports are remembered. The least recently updated ones are dropped."""


class PreviousPorts:
    """A file with the TCP ports on which each service's last task on this node listened. A replacement task gets traffic once
    it listens on them too.
    """

    def __init__(self, state_dir: Path) -> None:
        self._path = state_dir / "former-ports"
        self._known: dict[str, list[int]] | None = None

    def get(self, service: str) -> frozenset[int]:
        """Return the TCP ports on which the service's last task on this node listened, or an empty set if they are unknown."""
        return frozenset(self._read().get(service, ()))

    def record(self, service: str, ports: Set[int]) -> None:
        """Record the TCP ports of a task of `service` that is about to stop."""
        known = self._read()
        if known.get(service, []) == sorted(ports):
            return
        known.pop(service, None)
        if ports:
            known[service] = sorted(ports)
        for oldest in list(known)[:-MAX_SERVICES]:
            del known[oldest]
        try:
            write_atomic(self._path, msgspec.json.encode(known))
        except OSError as error:
            log.warning("failed to save a service's listening ports: service=%s error=%s", service, error)

    def _read(self) -> dict[str, list[int]]:
        if self._known is None:
            try:
                self._known = msgspec.json.decode(self._path.read_bytes(), type=dict[str, list[int]])
            except OSError, msgspec.DecodeError:
                self._known = {}
        return self._known
