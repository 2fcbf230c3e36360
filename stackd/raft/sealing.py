"""Interfaces for encrypting Raft files at rest. The caller supplies the implementation and manages the keys."""

from __future__ import annotations

from typing import Protocol


class Sealer(Protocol):
    """A cipher for authenticated encryption of Raft files at rest. `key_id` is stored in each file's header to identify the
    key.
    """

    @property
    def key_id(self) -> str: ...

    def seal(self, plaintext: bytes, associated: bytes) -> bytes: ...

    def open(self, sealed: bytes, associated: bytes) -> bytes:
        """Decrypt `sealed`. Raises StackdError("security.seal.broken") if the key or the associated data does not match."""
        ...


class Keyring(Protocol):
    """The keys that encrypt a manager's Raft log and snapshots. New files use the current key; an existing file's header gives
    the ID of its key.
    """

    @property
    def current(self) -> Sealer: ...

    def find(self, key_id: str) -> Sealer | None:
        """Return the cipher for the encryption key `key_id`, or None if that key is not available."""
        ...
