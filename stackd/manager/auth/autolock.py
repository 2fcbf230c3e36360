"""Autolock: one unlock key for all managers, kept in the replicated state and sealed with the cluster key.

When the stored key changes, each manager re-wraps its key file with the new key. A manager that was offline during the change
needs the old key to start, and re-wraps after catching up. Old entries replayed at startup are ignored, because following them
could leave the keys unlocked on disk until the replay ends.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Protocol

from stackd.base.errors import StackdError
from stackd.engine.state.model import Cluster
from stackd.engine.state.store import Changes
from stackd.engine.state.view import View
from stackd.raft.sealing import Sealer
from stackd.security.keyring import new_unlock_key

log = logging.getLogger(__name__)

_LABEL = b"unlock key"


class KeyFile(Protocol):
    """The file on disk that holds this manager's secret keys, which autolock encrypts (`security.keyring.NodeKeys`)."""

    def set_unlock_key(self, unlock_key: str) -> bool:
        """Lock the file with `unlock_key`, or unlock it for "". Return True if the file changed. Raises StackdError."""
        ...

    def copy(self) -> bytes:
        """Return the key file's content for inclusion in a cluster backup."""
        ...


class Autolock:
    """Keeps the file with this manager's secret keys locked with the cluster's current autolock key. Call `notice` with each
    applied Raft log entry.

    `sealer` encrypts the stored unlock key with the cluster key (`Purpose.AUTHORITY`). `log_end` returns the index of this
    manager's last log entry.
    """

    def __init__(self, view: Callable[[], View], sealer: Sealer, keys: KeyFile, log_end: Callable[[], int]) -> None:
        self._view = view
        self._sealer = sealer
        self._keys = keys
        self._log_end = log_end
        self._is_stale = True
        """True if this manager's key file may be locked with an outdated unlock key. Initially true, because the manager may
        have been offline during a rotation.
        """

    def opened(self) -> str:
        """Return the unlock key, or "" if autolock is off. Raises StackdError("security.seal.broken")."""
        cluster = self._view().cluster
        sealed = cluster.sealed_unlock_key if cluster is not None else b""
        return self._sealer.open(sealed, _LABEL).decode() if sealed else ""

    def sealed(self, *, on: bool, rotate: bool) -> bytes:
        """Return the encrypted unlock key to store in the cluster state: b"" to turn autolock off, else the current key, or a
        new one if there is none or `rotate` is set.
        """
        cluster = self._view().cluster
        if not on:
            return b""
        if cluster is not None and cluster.sealed_unlock_key and not rotate:
            return cluster.sealed_unlock_key
        return self._sealer.seal(new_unlock_key().encode(), _LABEL)

    def notice(self, changes: Changes) -> None:
        """Re-encrypt this manager's key file if an applied Raft log entry may have changed the unlock key. While later entries
        are still to be applied, this is deferred, because they may change the key again.
        """
        self._is_stale = self._is_stale or any(isinstance(row, Cluster) for row in changes.puts)
        if self._is_stale and changes.index >= self._log_end() and self._view().cluster is not None:
            self._is_stale = False
            self._rewrap_key_file()

    def _rewrap_key_file(self) -> None:
        """Re-encrypt this manager's key file with the unlock key that is stored in the cluster state.

        A failed write is retried at the next change or restart. Until then the previous key unlocks the file.
        """
        try:
            if self._keys.set_unlock_key(self.opened()):
                log.info("key file rewritten for the new autolock setting: locked=%s", bool(self.opened()))
        except StackdError as error:
            log.error("failed to update the key file: code=%s reason=%s", error.code, error.message)
