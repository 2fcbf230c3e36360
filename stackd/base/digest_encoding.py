"""The encoding of records for digests that are stored, such as that of a rejected or approved definition.

A record is encoded as an array, so a new field would change every digest, and an upgrade would end holds and approvals. This
encoding leaves out the trailing fields after `FROZEN_LEVEL` while they have their defaults.
"""

from __future__ import annotations

from functools import cache
from typing import Any, NamedTuple

import msgspec

from stackd.base.levels import field_level, types_in
from stackd.base.records import Record, encode

FROZEN_LEVEL = 8
"""The feature level of version 1.2, which hashed all fields that it had. Never raise it."""


def encode_for_digest(value: Any) -> bytes:
    """Encode a value as version 1.2 would, unless it uses a newer field."""
    return encode(_trimmed(value))


class _Layout(NamedTuple):
    """The `defaults` of a record type's newer fields, and the `nested` fields that can contain newer ones, both by index."""

    defaults: dict[int, Any]
    nested: tuple[int, ...]


@cache
def _layout(kind: type[Record]) -> _Layout | None:
    """Return the layout of a record type, or None if nothing in it is newer."""
    defaults = {}
    nested = []
    for index, field in enumerate(msgspec.structs.fields(kind)):
        if field_level(kind, field.name) > FROZEN_LEVEL:
            defaults[index] = field.default
        if any(issubclass(inner, Record) and _layout(inner) for inner in types_in(field.type) - {kind}):
            nested.append(index)
    return _Layout(defaults, tuple(nested)) if defaults or nested else None


def _trimmed(value: Any) -> Any:
    if isinstance(value, tuple | list):
        return [_trimmed(item) for item in value]
    if not isinstance(value, Record) or (layout := _layout(type(value))) is None:
        return value
    fields = list(msgspec.structs.astuple(value))
    end = len(fields)
    while end - 1 in layout.defaults and fields[end - 1] == layout.defaults[end - 1]:
        end -= 1
    for index in layout.nested:
        fields[index] = _trimmed(fields[index])
    tag = value.__struct_config__.tag
    return fields[:end] if tag is None else [tag, *fields[:end]]
