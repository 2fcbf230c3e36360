"""The simple types of values that `x-stackd` keys take."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from enum import StrEnum
from typing import Any

import msgspec
from msgspec.structs import replace

from stackd.spec.plain import kinds as plain
from stackd.spec.syntax.amounts import duration
from stackd.spec.syntax.durations import duration_text
from stackd.spec.yaml.value import Value


def _same(value: Any) -> Any:
    return value


class Kind(msgspec.Struct, frozen=True):
    """A type of value, with the conversions between its forms:

        YAML --read--> Extension --store--> spec
                       Extension --render--> YAML

    - `schema`: what a file may contain, as JSON Schema. With None, that is written by hand in `schemas/stack.schema.json`.
    - `absent`: the default of the field in `Extension`. An override file can't set this value, so it must have no meaning.
    - `render`: None if `stackd config` prints only the key's effect.
    """

    read: Callable[[Value], Any]
    schema: Mapping[str, Any] | None = None
    absent: object = None
    store: Callable[[Any], Any] = _same
    render: Callable[[Any], Any] | None = _same


def sorted_list(items: Iterable[str]) -> list[str]:
    """Sort a list whose order means nothing, and drop the items that merged files repeat."""
    return sorted(set(items))


def list_schema(item: object) -> dict[str, Any]:
    return {"type": "array", "uniqueItems": True, "items": item}


def _like(kind: plain.Kind, absent: object = None) -> Kind:
    schema = {name: part for name, part in kind.schema.items() if name != "default"}
    return Kind(kind.read, schema, absent)


def choice(*words: str) -> Kind:
    return _like(plain.choice(*words), absent="")


def member_of(enumeration: type[StrEnum]) -> Kind:
    """Return the kind of a choice that is stored as a member of an enum."""
    members = {member.value: member for member in enumeration if member.value}
    return replace(choice(*members), store=members.get)


def subset_of(members: Sequence[str]) -> Kind:
    """Return the kind of a list of choices, which are stored in the order of `members`."""
    return Kind(
        lambda value: tuple(item.choice(members) for item in value.distinct_items()),
        list_schema({"enum": [*members, ""]}),
        absent=(),
        store=lambda items: tuple(member for member in members if member in items),
        render=sorted_list,
    )


FLAG = _like(plain.FLAG)
TEXT = _like(plain.TEXT)
COUNT = _like(plain.integer(0, 2**31 - 1))
DURATION = Kind(duration, {"anyOf": [{"$ref": "#/definitions/duration"}]}, render=duration_text)
NAMES = Kind(
    Value.distinct_texts, list_schema({"type": "string"}), store=lambda names: tuple(sorted_list(names)), render=sorted_list
)
