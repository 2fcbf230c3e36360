"""Base class and encoding of stored records. Records are encoded as arrays, so new fields must be added at the end.

Records are frozen and keyword-only. The store, Raft entries and agent streams all use the same encoding. Mappings in a record
are tuples of pairs sorted by key (`Pairs`), so equal records have equal bytes and equal digests.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Any, ClassVar, dataclass_transform

import msgspec

Pairs = tuple[tuple[str, str], ...]
"""A string-to-string mapping, stored as (key, value) pairs sorted by key."""

ListedPairs = Annotated[Pairs, "listed"]
"""Pairs that JSON output shows as a list of pairs, where it shows others as an object. Scripts rely on each field's form."""


@dataclass_transform(frozen_default=True, kw_only_default=True, field_specifiers=(msgspec.field,))
class _RecordMeta(msgspec.StructMeta):
    """Metaclass that gives every Record subclass the same msgspec options, in a way that type checkers understand."""

    def __new__(cls, name: str, bases: tuple[type, ...], namespace: dict[str, Any], **options: Any) -> Any:
        options["kw_only"] = True  # a base class with defaults repeats it, or mypy refuses required fields in its subclasses
        return super().__new__(cls, name, bases, namespace, frozen=True, array_like=True, gc=False, **options)


class Record(msgspec.Struct, metaclass=_RecordMeta):
    """Base class of the immutable structs that are stored on disk or sent between nodes as MessagePack.

    Members of a union are distinguished by `tag=`. `needs_level` is the lowest data format version (feature level) that a
    manager must support to read the type.
    """

    needs_level: ClassVar[int] = 1


_encode = msgspec.msgpack.Encoder().encode


def encode(record: Any) -> bytes:
    """Encode a record in its canonical MessagePack form."""
    return _encode(record)


def decoder(kind: Any) -> msgspec.msgpack.Decoder[Any]:
    """Return a reusable MessagePack decoder for a type. The decoder raises msgspec.DecodeError for any other input."""
    return msgspec.msgpack.Decoder(kind)


def pairs(mapping: Mapping[str, str]) -> Pairs:
    """Return the items of `mapping` as a tuple sorted by key."""
    return tuple(sorted(mapping.items()))
