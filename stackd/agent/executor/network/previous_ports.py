"""Where the last task of each service on this node listened: the next one gets clients once it listens there, too.

On file, since the daemon may end between the two. It is only a hint: without it the next task gets its clients at once.
"""

from __future__ import annotations

import logging
from collections.abc import Set
from pathlib import Path

import msgspec

from stackd.util.files import write_atomic

log = logging.getLogger(__name__)

MOST = 1_000
"""Services that are remembered; those that were noted last."""


class FormerPorts:
    """Those of one executor, in a file of its data directory."""

    def __init__(self, state_dir: Path) -> None:
        self._path = state_dir / "former-ports"
        self._known: dict[str, list[int]] | None = None

    def of(self, service: str) -> frozenset[int]:
        """Nothing if that isn't known."""
        return frozenset(self._read().get(service, ()))

    def note(self, service: str, ports: Set[int]) -> None:
        """A task of the service is about to stop that listens on these TCP ports."""
        known = self._read()
        if known.get(service, []) == sorted(ports):
            return
        known.pop(service, None)
        if ports:
            known[service] = sorted(ports)
        for oldest in list(known)[:-MOST]:
            del known[oldest]
        try:
            write_atomic(self._path, msgspec.json.encode(known))
        except OSError as error:
            log.warning("ports not on file: service=%s error=%s", service, error)

    def _read(self) -> dict[str, list[int]]:
        if self._known is None:
            try:
                self._known = msgspec.json.decode(self._path.read_bytes(), type=dict[str, list[int]])
            except (OSError, msgspec.DecodeError):
                self._known = {}
        return self._known
