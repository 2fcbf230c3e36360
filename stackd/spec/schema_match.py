"""Decides whether a document matches one of stackd's own JSON schemas (draft 7), without saying why not.

jsonschema takes a tenth of a small `stackd validate` to import, and a third of a large one to run. So it only explains the
documents that fail here. Tests check that both agree, and that the schemas use no other keywords.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

ANNOTATIONS = frozenset({"$id", "$schema", "default", "definitions", "description", "title"})
"""The keywords that restrict nothing."""

_TYPE_NAMES = {
    dict: ("object",),
    list: ("array",),
    str: ("string",),
    bool: ("boolean",),
    int: ("integer", "number"),
    float: ("number",),
    type(None): ("null",),
}


def matches(schema: Any, value: Any) -> bool:
    """Return True if `value` matches `schema`, in which each `$ref` has been replaced with its target."""
    if isinstance(schema, bool):
        return schema
    for keyword, argument in schema.items():
        if keyword in ANNOTATIONS:
            continue
        types, check = KEYWORDS[keyword]
        if type(value) in types and not check(argument, value, schema):
            return False
    return True


def _has_type(expected: str | list[str], value: Any, _schema: Any) -> bool:
    names = _TYPE_NAMES[type(value)]
    if isinstance(value, float) and value.is_integer():
        names = _TYPE_NAMES[int]
    if isinstance(expected, str):
        return expected in names
    return any(name in expected for name in names)


def _is_equal(first: Any, second: Any) -> bool:
    """Compare two values as JSON does, where `true` is not 1."""
    if isinstance(first, dict) and isinstance(second, dict):
        return first.keys() == second.keys() and all(_is_equal(first[key], second[key]) for key in first)
    if isinstance(first, list) and isinstance(second, list):
        return len(first) == len(second) and all(map(_is_equal, first, second))
    return isinstance(first, bool) == isinstance(second, bool) and bool(first == second)


def _has_unique_items(is_required: bool, items: list[Any], _schema: Any) -> bool:
    if not is_required:
        return True
    if all(isinstance(item, str) for item in items):
        return len(set(items)) == len(items)
    return not any(_is_equal(item, earlier) for index, item in enumerate(items) for earlier in items[:index])


def _matches_any(alternatives: list[Any], value: Any, _schema: Any) -> bool:
    return any(matches(alternative, value) for alternative in alternatives)


def _matches_properties(properties: dict[str, Any], mapping: dict[str, Any], _schema: Any) -> bool:
    return all(matches(properties[key], value) for key, value in mapping.items() if key in properties)


def _matches_patterns(patterns: dict[str, Any], mapping: dict[str, Any], _schema: Any) -> bool:
    for pattern, schema in patterns.items():
        if not all(matches(schema, mapping[key]) for key in filter(re.compile(pattern).search, mapping)):
            return False
    return True


def _matches_additional(additional: Any, mapping: dict[str, Any], schema: Any) -> bool:
    known = schema.get("properties", ())
    patterns = schema.get("patternProperties", ())
    for key, value in mapping.items():
        if key in known or any(re.search(pattern, key) for pattern in patterns):
            continue
        if not matches(additional, value):
            return False
    return True


def _has_dependencies(dependencies: dict[str, list[str]], mapping: dict[str, Any], _schema: Any) -> bool:
    return all(needed in mapping for key in mapping for needed in dependencies.get(key, ()))


def _matches_consequence(then: Any, value: Any, schema: Any) -> bool:
    return not matches(schema["if"], value) or matches(then, value)


_ANY = frozenset(_TYPE_NAMES)
_NUMBER = frozenset({int, float})
_STRING = frozenset({str})
_ARRAY = frozenset({list})
_OBJECT = frozenset({dict})

KEYWORDS: dict[str, tuple[frozenset[type], Callable[[Any, Any, Any], bool]]] = {
    "type": (_ANY, _has_type),
    "anyOf": (_ANY, _matches_any),
    "not": (_ANY, lambda schema, value, _: not matches(schema, value)),
    "if": (_ANY, lambda *_: True),
    "then": (_ANY, _matches_consequence),
    "const": (_ANY, lambda constant, value, _: _is_equal(constant, value)),
    "enum": (_ANY, lambda choices, value, _: any(_is_equal(choice, value) for choice in choices)),
    "minimum": (_NUMBER, lambda limit, number, _: number >= limit),
    "maximum": (_NUMBER, lambda limit, number, _: number <= limit),
    "exclusiveMaximum": (_NUMBER, lambda limit, number, _: number < limit),
    "pattern": (_STRING, lambda pattern, text, _: re.search(pattern, text) is not None),
    "minLength": (_STRING, lambda limit, text, _: len(text) >= limit),
    "maxLength": (_STRING, lambda limit, text, _: len(text) <= limit),
    "items": (_ARRAY, lambda schema, items, _: all(matches(schema, item) for item in items)),
    "minItems": (_ARRAY, lambda limit, items, _: len(items) >= limit),
    "maxItems": (_ARRAY, lambda limit, items, _: len(items) <= limit),
    "uniqueItems": (_ARRAY, _has_unique_items),
    "properties": (_OBJECT, _matches_properties),
    "patternProperties": (_OBJECT, _matches_patterns),
    "additionalProperties": (_OBJECT, _matches_additional),
    "propertyNames": (_OBJECT, lambda schema, mapping, _: all(matches(schema, key) for key in mapping)),
    "required": (_OBJECT, lambda keys, mapping, _: all(key in mapping for key in keys)),
    "dependencies": (_OBJECT, _has_dependencies),
    "maxProperties": (_OBJECT, lambda limit, mapping, _: len(mapping) <= limit),
}
"""For each keyword, the types that it applies to, and its check of the keyword's argument, a value and the enclosing schema."""
