"""The types of values that plain keys take. Each is described once for the reader, the JSON schema and Docker."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from typing import Any

from stackd.base.formatting import format_exact_size
from stackd.base.records import pairs
from stackd.spec.nodes import Scalar
from stackd.spec.syntax import shorthand
from stackd.spec.yaml.scalars import resolve
from stackd.spec.yaml.value import Value

MAX_MICROSECONDS = 2**31 - 1
MAX_UMASK = 0o777

_UMASK_TEXT = "0o?[0-7]{1,3}|[1-9]?[0-9]"

Check = Callable[[str], object]
"""A function that raises StackdError for an invalid string."""


def _same(value: Any) -> Any:
    return value


@dataclass(frozen=True, slots=True)
class Kind:
    """A type of value, with the conversions between its forms:

        YAML --read--> document --store--> spec --to_json--> Docker's JSON --to_file--> YAML

    - `summary`, `schema`: what a stack file may contain, for the reference and as JSON Schema.
    - `json_type`: the type in Docker's JSON.
    - `bounds`, `enforced`: the range of a number, and the check of each string, that the cluster applies to every client.
    - `keeps_false`: false differs from an absent key.
    """

    summary: str
    read: Callable[[Value], Any]
    schema: Mapping[str, Any]
    json_type: Any
    store: Callable[[Any], Any] = _same
    to_json: Callable[[Any], Any] = _same
    to_file: Callable[[Any], Any] = _same
    bounds: tuple[int, int] | None = None
    enforced: Check | None = None
    keeps_false: bool = False

    def is_set(self, value: object) -> bool:
        """Return True if a value, in any form, means something else than an absent key."""
        return value is not None if self.keeps_false else bool(value)

    def with_default(self, default: object) -> Kind:
        """Return this kind with another default for editors to show."""
        return replace(self, schema={**self.schema, "default": default})


def _definition(name: str) -> dict[str, str]:
    return {"$ref": f"#/definitions/{name}"}


def _any_of(default: object, *forms: Mapping[str, Any]) -> dict[str, Any]:
    return {"default": default, "anyOf": list(forms)}


# A number may be quoted, or come from a variable.
_SIGNED_TEXT = {"type": "string", "pattern": r"^[-+]?[0-9]{1,20}$|\$"}
_UNSIGNED_TEXT = {"type": "string", "pattern": r"^(\+?[0-9]{1,20}|-0{1,20})$|\$"}


def integer(least: int, most: int) -> Kind:
    """Return the kind of an integer in a range, which must include 0 for an absent key."""
    schema = _any_of(0, {"type": "integer", "minimum": least, "maximum": most}, _SIGNED_TEXT if least < 0 else _UNSIGNED_TEXT)
    return Kind(f"{least} to {most}", lambda value: value.integer(least, most), schema, int, bounds=(least, most))


def checked_text(check: Check) -> Kind:
    """Return the kind of a string that must pass `check` in a stack file."""
    return replace(TEXT, read=lambda value: value.sound_text(check))


def choice(*words: str) -> Kind:
    schema = _any_of("", {"enum": [*words, ""]}, _definition("variable"))
    return Kind(", ".join(f"`{word}`" for word in words), lambda value: value.choice(words), schema, str)


def _scalar(check: Check) -> Kind:
    """Return the kind of a string that YAML may take for a number. The document keeps it as written."""

    def read(value: Value) -> str:
        text = value.scalar_text() or ""
        if text:
            value.check_meaning(check, text)
        return text

    return Kind("string", read, {"default": "", "type": ["string", "number", "boolean", "null"]}, str)


def _list(read: Callable[[Value], tuple[str, ...]], definition: str, summary: str = "list") -> Kind:
    return Kind(summary, read, _any_of([], _definition(definition)), tuple[str, ...], to_json=list, to_file=list)


def _set(read: Callable[[Value], tuple[str, ...]], definition: str) -> Kind:
    """Return the kind of a list whose order means nothing. It is stored sorted, so that reordering replaces no task."""
    return replace(_list(read, definition), store=lambda items: tuple(sorted(set(items))))


def _mapping(read: Callable[[Value], dict[str, str]], definition: str, summary: str) -> Kind:
    return Kind(summary, read, _any_of({}, _definition(definition)), dict[str, str], store=pairs, to_json=dict)


def _read_addresses(value: Value) -> tuple[str, ...]:
    addresses = value.text_or_texts()
    for item in value.items() if value.is_list() else (value,):
        item.sound_text(shorthand.address)
    return addresses


def _read_cgroup_rules(value: Value) -> tuple[str, ...]:
    return tuple(item.sound_text(shorthand.cgroup_rule) for item in value.distinct_items())


def _read_microseconds(value: Value) -> int:
    if not value.is_text() or value.text().isdecimal():
        return value.integer(0, MAX_MICROSECONDS)
    return value.parsed(shorthand.duration, 0) // 1000


def _read_umask(value: Value) -> int | None:
    """Read a mask. A string such as "027" is parsed like a YAML number, so that quoting does not change the value."""
    if isinstance(value.node, Scalar) and value.node.value is None:
        return None
    if value.is_text() and not re.fullmatch(_UMASK_TEXT, value.text()):
        value.error("spec.value.form", f"{value.path} must be a mask from 0 to 0777", "write it in octal, such as 027")
        return None
    mask = int(resolve(value.text()) or 0) if value.is_text() else value.integer(0, MAX_UMASK)
    written = str(value.node.value if value.is_text() else value.node.written) if isinstance(value.node, Scalar) else ""
    if re.fullmatch(r"[1-7][0-7]{1,2}", written):
        message = f"{value.path}: {written} is a decimal number, which is the mask 0{mask:o}"
        value.warning("spec.mode.decimal", message, f"did you mean 0{written}?")
    return mask


FLAG = Kind("boolean", Value.boolean, _any_of(False, _definition("boolean")), bool)
OPTIONAL_FLAG = replace(FLAG.with_default(None), keeps_false=True)

UMASK = Kind(
    "0 to 0777",
    _read_umask,
    _any_of(
        None,
        {"type": "integer", "minimum": 0, "maximum": MAX_UMASK},
        {"type": ["string", "null"], "pattern": rf"^({_UMASK_TEXT})$|\$"},
    ),
    int,
    bounds=(0, MAX_UMASK),
    keeps_false=True,
)

TEXT = Kind("string", Value.text, {"default": "", "type": "string"}, str)
CPU_LIST = replace(_scalar(shorthand.cpu_list), enforced=shorthand.cpu_list)

SIZE = replace(
    _scalar(shorthand.byte_size),
    summary="size",
    json_type=int,
    store=lambda text: shorthand.parse_or_default(shorthand.byte_size, text, 0),
    to_file=format_exact_size,
)
MICROSECONDS = Kind(
    "number or duration",
    _read_microseconds,
    _any_of(0, {"type": "integer", "minimum": 0}, _UNSIGNED_TEXT, _definition("duration")),
    int,
)

TEXTS = _list(Value.distinct_texts, "distinct_texts")
TEXT_OR_TEXTS = _list(Value.text_or_texts, "text_or_texts", "string or list")
ADDRESSES = replace(TEXT_OR_TEXTS, summary="address or list", read=_read_addresses)
NAMES_OR_IDS = _set(Value.distinct_scalars, "scalars")
CGROUP_RULES = replace(_set(_read_cgroup_rules, "distinct_texts"), enforced=shorthand.cgroup_rule)

PAIRS = _mapping(Value.labels, "pairs", "mapping or list")
OPTIONS = _mapping(Value.options, "options", "mapping")
