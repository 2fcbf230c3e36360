"""Fake encryption keys for simulated hosts. They do not encrypt, which keeps the simulation fast.

Like a real sealer, they detect data that was moved or sealed with another key. The keyring can rotate and drop keys, so the
simulation exercises logs that use several keys.
"""

from __future__ import annotations

import zlib

from stackd.base.errors import StackdError
from stackd.raft.disk import TEMPORARY_SUFFIX
from stackd.raft.frame import HEADER_BYTES, LOG_MAGIC, SNAPSHOT_MAGIC, read_header
from tests.support.raft.memory_disk import MemoryDisk

_TAG_BYTES = 28


class PlainSealer:
    """A fake sealer that appends a checksum of its key ID and the associated data."""

    def __init__(self, number: int) -> None:
        self.key_id = f"plain{number}"

    def seal(self, plaintext: bytes, associated: bytes) -> bytes:
        return plaintext + self._tag(associated)

    def open(self, sealed: bytes, associated: bytes) -> bytes:
        if sealed[-_TAG_BYTES:] != self._tag(associated):
            raise StackdError("security.seal.broken", "it was sealed with another key, or for another place")
        return sealed[:-_TAG_BYTES]

    def _tag(self, associated: bytes) -> bytes:
        return zlib.crc32(associated, zlib.crc32(self.key_id.encode())).to_bytes(_TAG_BYTES, "little")


class PlainKeys:
    """The keyring of a simulated host. Like a key file, it survives process restarts."""

    def __init__(self) -> None:
        self._rotations = 0
        self._current = PlainSealer(0)
        self._sealers = {self._current.key_id: self._current}

    @property
    def current(self) -> PlainSealer:
        return self._current

    def find(self, key_id: str) -> PlainSealer | None:
        return self._sealers.get(key_id)

    def rotate(self) -> None:
        """Switch to a new key for all later files."""
        self._rotations += 1
        self._current = PlainSealer(self._rotations)
        self._sealers[self._current.key_id] = self._current

    def forget_unused(self, disk: MemoryDisk) -> None:
        """Drop every key except the current one and those used by files on `disk`."""
        kept = {self._current.key_id, *_key_ids(disk)}
        self._sealers = {key_id: sealer for key_id, sealer in self._sealers.items() if key_id in kept}


def _key_ids(disk: MemoryDisk) -> set[str]:
    found = set()
    for name in disk.names():
        if not name.endswith(TEMPORARY_SUFFIX):
            magic = LOG_MAGIC if name.startswith("log-") else SNAPSHOT_MAGIC
            found.add(read_header(name, disk.read_part(name, 0, HEADER_BYTES), magic).key_id)
    return found
