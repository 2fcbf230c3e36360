"""Compares two versions of a service apart from the fields that defaults have filled in (design/stack-files). Pure.

A field is named by its dotted path in `TaskSpec` or `ServiceSettings`, such as `executor` or `update.order`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from functools import cache
from typing import Any

import msgspec

from stackd.base.records import Record


def differing_fields(before: Record, after: Record, prefix: str = "") -> Iterator[str]:
    """Yield the path of each field in which two records of one type differ."""
    for name in before.__struct_fields__:
        old = getattr(before, name)
        new = getattr(after, name)
        if old == new:
            continue
        if isinstance(old, Record) and isinstance(new, Record):
            yield from differing_fields(old, new, f"{prefix}{name}.")
        else:
            yield prefix + name


def without_gains[R: Record](wanted: R, stored: R, filled: Collection[str], prefix: str = "") -> R:
    """Return `wanted` without those of its `filled` fields that are unset in `stored`.

    A field that `stored` has set was written in an earlier file, so a default that takes its place is a user's change.
    """
    changes = {}
    for name in wanted.__struct_fields__:
        old = getattr(stored, name)
        new = getattr(wanted, name)
        if old == new:
            continue
        if isinstance(old, Record) and isinstance(new, Record):
            changes[name] = without_gains(new, old, filled, f"{prefix}{name}.")
        elif prefix + name in filled and old == _unset_values(type(stored))[name]:
            changes[name] = old
    return msgspec.structs.replace(wanted, **changes)


@cache
def _unset_values(kind: type[Record]) -> dict[str, Any]:
    return {field.name: field.default for field in msgspec.structs.fields(kind)}
