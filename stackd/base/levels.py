"""Feature levels: managers of several versions share one state, and none may be given what it can't read.

An older manager drops a field that it doesn't know, and a whole entry that holds a record or word it doesn't know; its state
would be another one from then on. So the cluster has a level, which rises once every manager can read what comes with it, and
nothing newer is written before. What belongs to a level is said where it is defined, with `since`:

    class NodeDescription(Record):
        version: Annotated[str, since(2)] = ""

    class Volume(Record, tag="volume"):
        needs_level: ClassVar[int] = 2

    word_since(2, RevisionState.STRANDED)        # a new word of an enumeration

A word can't be left out of a record: who writes one asks first what the cluster's level is. A level is closed as soon as
anybody may have run it: what is added later takes the next one.
"""

from __future__ import annotations

import enum
import typing
from functools import cache
from typing import Any, NamedTuple, TypeVar

import msgspec

from stackd.base.records import Record

FEATURE_LEVEL = 5
"""The highest level that this version reads. 1 is that of the first release."""

R = TypeVar("R", bound=Record)

_KEY = "level"


def since(level: int) -> msgspec.Meta:
    """Marks a field of a record, within `Annotated`, as one that came with `level`."""
    return msgspec.Meta(extra={_KEY: level})


_WORDS: dict[enum.Enum, int] = {}


def word_since(level: int, *words: enum.Enum) -> None:
    """These words of an enumeration came with `level`."""
    _WORDS.update(dict.fromkeys(words, level))


class Need(NamedTuple):
    """The level that a record needs, and the field or word that needs it ("" for none)."""

    level: int
    field: str = ""


def need_of(record: Record) -> Need:
    """What must be able to read `record`, with everything in it."""
    highest = Need(record.needs_level)
    for field in _newer_fields(type(record)):
        value = getattr(record, field.name)
        if field.level > highest.level and value != field.default:
            highest = Need(field.level, field.name)
        for inner in _parts_of(value) if field.is_nested else ():
            need = need_of(inner) if isinstance(inner, Record) else Need(_WORDS.get(inner, 1), str(inner))
            highest = max(highest, need, key=lambda one: one.level)
    return highest


def lowered(record: R, level: int) -> R:
    """`record` as those who read no more than `level` know it: what is newer has its default."""
    changes: dict[str, Any] = {}
    for field in _newer_fields(type(record)):
        value = getattr(record, field.name)
        present = field.default if field.level > level else _lowered_inside(value, level) if field.is_nested else value
        if present != value:
            changes[field.name] = present
    return msgspec.structs.replace(record, **changes) if changes else record


class _Field(NamedTuple):
    """A field that came after the first level, or that may hold something newer."""

    name: str
    level: int
    default: Any
    is_nested: bool


@cache
def _newer_fields(kind: type[Record]) -> tuple[_Field, ...]:
    fields = []
    for field in msgspec.structs.fields(kind):
        level = max((meta.extra or {}).get(_KEY, 1) for meta in (msgspec.Meta(), *_metas_of(field.type)))
        is_nested = any(map(_has_newer, _kinds_in(field.type) - {kind}))
        if level > 1 or is_nested:
            default = field.default if field.default_factory is msgspec.NODEFAULT else field.default_factory()
            fields.append(_Field(field.name, level, default, is_nested))
    return tuple(fields)


def _has_newer(kind: type[Record] | type[enum.Enum]) -> bool:
    if issubclass(kind, Record):
        return kind.needs_level > 1 or bool(_newer_fields(kind))
    return any(word in _WORDS for word in kind)


def _metas_of(annotation: Any) -> list[msgspec.Meta]:
    return [one for one in getattr(annotation, "__metadata__", ()) if isinstance(one, msgspec.Meta)]


def _kinds_in(annotation: Any) -> set[type[Record] | type[enum.Enum]]:
    """The records and enumerations that a value of this type may hold, at any depth of tuples and unions."""
    if isinstance(annotation, type) and issubclass(annotation, Record | enum.Enum):
        return {annotation}
    return {kind for part in typing.get_args(annotation) for kind in _kinds_in(part)}


def _parts_of(value: Any) -> list[Record | enum.Enum]:
    if isinstance(value, Record | enum.Enum):
        return [value]
    return [part for item in value for part in _parts_of(item)] if isinstance(value, tuple) else []


def _lowered_inside(value: Any, level: int) -> Any:
    if isinstance(value, Record):
        return lowered(value, level)
    return tuple(_lowered_inside(item, level) for item in value) if isinstance(value, tuple) else value
