"""The file in which a node keeps the latest order for its copy of a mirror.

It has two slots of a fixed size, which are overwritten in turn. So storing an order needs no free space, and a torn write
leaves the previous one, on which the node was still acting.
"""

from __future__ import annotations

import errno
import os
import struct
import zlib
from pathlib import Path

import msgspec

from stackd.base.records import Record, encode
from stackd.engine.state.values.mirrors import MirrorOrder
from stackd.util.files import sync_directory, write_atomic

SLOT_BYTES = 64 * 1024

_FILE_NAME = "order"
_CHECKSUM = struct.Struct(">I")
_HEADER = struct.Struct(">QI")
"""The serial number of the write, and the length of the record. The checksum before it covers both and the record."""


class StoredOrder(Record):
    """An order, with what a leader needs to re-create the mirror's record after a restore."""

    order: MirrorOrder
    number: int
    volumes: tuple[str, ...] = ()


class OrderFile:
    """Its methods block, and raise OSError. `load` must come first."""

    def __init__(self, directory: Path) -> None:
        self.path = directory / _FILE_NAME
        self._serial = 0

    def load(self) -> StoredOrder | None:
        """Return the order that is durably stored, if any."""
        try:
            with self.path.open("rb") as file:
                # The page cache may have a write that a killed daemon didn't sync, or whose sync has failed.
                os.fdatasync(file.fileno())
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
                slots = [_parse_slot(file.read(SLOT_BYTES)) for _ in range(2)]
        except FileNotFoundError:
            return None
        self._serial, stored = max(filter(None, slots), key=lambda slot: slot[0], default=(0, None))
        return stored

    def store(self, stored: StoredOrder) -> None:
        serial = self._serial + 1
        slot = _render_slot(serial, stored)
        if self.path.exists():
            with self.path.open("r+b") as file:
                file.seek(serial % 2 * SLOT_BYTES)
                file.write(slot)
                file.flush()
                os.fdatasync(file.fileno())
        else:
            self._create(slot)
        self._serial = serial

    def remove(self) -> None:
        self.path.unlink(missing_ok=True)
        sync_directory(self.path.parent)

    def _create(self, slot: bytes) -> None:
        directory = self.path.parent
        for path in (directory.parent, directory):
            path.mkdir(mode=0o700, exist_ok=True)
            sync_directory(path.parent)
        write_atomic(self.path, 2 * slot.ljust(SLOT_BYTES, b"\0"), mode=0o600, durable=True)


def list_copies(directory: Path) -> list[str]:
    """Return the mirrors of which a node's `directory` has an order."""
    return sorted(path.parent.name for path in directory.glob(f"*/{_FILE_NAME}"))


def _render_slot(serial: int, stored: StoredOrder) -> bytes:
    record = encode(stored)
    covered = _HEADER.pack(serial, len(record)) + record
    if _CHECKSUM.size + len(covered) > SLOT_BYTES:
        raise OSError(errno.EFBIG, "the mirror has too many volumes")
    return _CHECKSUM.pack(zlib.crc32(covered)) + covered


def _parse_slot(slot: bytes) -> tuple[int, StoredOrder] | None:
    try:
        (checksum,) = _CHECKSUM.unpack_from(slot)
        serial, length = _HEADER.unpack_from(slot, _CHECKSUM.size)
        covered = slot[_CHECKSUM.size :][: _HEADER.size + length]
        if zlib.crc32(covered) != checksum:
            return None
        return serial, msgspec.msgpack.decode(covered[_HEADER.size :], type=StoredOrder)
    except struct.error, msgspec.DecodeError:
        return None
