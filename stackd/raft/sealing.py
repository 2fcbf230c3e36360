"""Interfaces for encrypting Raft files at rest. The caller supplies the implementation and manages the keys."""

from __future__ import annotations

from typing import Protocol


class Sealer(Protocol):
    """Authenticated encryption of on-disk data. `key_id` identifies the key in file headers."""

    @property
    def key_id(self) -> str: ...

    def seal(self, plaintext: bytes, associated: bytes) -> bytes: ...

    def open(self, sealed: bytes, associated: bytes) -> bytes:
        """Decrypt `sealed`. Raises StackdError("security.seal.broken") if the key or the associated data does not match."""
        ...


class Keyring(Protocol):
    """The encryption keys of a member's files. New files use the current key; existing files name their key by ID."""

    @property
    def current(self) -> Sealer: ...

    def find(self, key_id: str) -> Sealer | None:
        """Return the cipher for the encryption key `key_id`, or None if that key is not available."""
        ...
