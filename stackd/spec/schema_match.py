"""Decides quickly whether data matches one of stackd's JSON schemas (draft-07, with local references only). Pure.

Nearly every file does. The `jsonschema` library takes longer to import and to say so than loading the file takes, so it is
asked only to explain a mismatch. Tests compare the two, and check that the schemas use no other keywords.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

_TYPE_NAMES = {dict: "object", list: "array", str: "string", bool: "boolean", int: "integer", float: "number"}


class SchemaMatcher:
    def __init__(self, schema: Mapping[str, Any]) -> None:
        self._schema = schema

    def matches(self, value: object) -> bool:
        return self._matches(self._schema, value)

    def _matches(self, schema: Any, value: object) -> bool:
        if isinstance(schema, bool):
            return schema
        if "$ref" in schema:
            return self._matches(self._schema["definitions"][schema["$ref"].removeprefix("#/definitions/")], value)
        return (
            ("type" not in schema or _has_type(value, schema["type"]))
            and ("enum" not in schema or _identity(value) in map(_identity, schema["enum"]))
            and ("const" not in schema or _identity(value) == _identity(schema["const"]))
            and ("anyOf" not in schema or any(self._matches(one, value) for one in schema["anyOf"]))
            and ("not" not in schema or not self._matches(schema["not"], value))
            and ("if" not in schema or self._matches(self._branch(schema, value), value))
            and self._matches_content(schema, value)
        )

    def _branch(self, schema: Any, value: object) -> Any:
        return schema.get("then" if self._matches(schema["if"], value) else "else", True)

    def _matches_content(self, schema: Any, value: object) -> bool:
        """Check the keywords that apply only to the value's own type."""
        match value:
            case str():
                has_pattern = "pattern" not in schema or re.search(schema["pattern"], value) is not None
                return has_pattern and _is_within(len(value), schema.get("minLength"), schema.get("maxLength"))
            case dict():
                needs = (need for name, need in schema.get("dependencies", {}).items() if name in value)
                return (
                    _is_within(len(value), None, schema.get("maxProperties"))
                    and all(name in value for name in schema.get("required", ()))
                    and all(self._matches({"required": need} if isinstance(need, list) else need, value) for need in needs)
                    and all(self._matches_entry(schema, name, item) for name, item in value.items())
                )
            case list():
                return (
                    _is_within(len(value), schema.get("minItems"), schema.get("maxItems"))
                    and not (schema.get("uniqueItems") and len(set(map(_identity, value))) < len(value))
                    and all(self._matches(schema.get("items", True), item) for item in value)
                )
            case int() | float() if not isinstance(value, bool):
                is_below = "exclusiveMaximum" not in schema or value < schema["exclusiveMaximum"]
                return is_below and _is_within(value, schema.get("minimum"), schema.get("maximum"))
            case _:
                return True

    def _matches_entry(self, schema: Any, name: str, value: object) -> bool:
        rules = [rule for pattern, rule in schema.get("patternProperties", {}).items() if re.search(pattern, name)]
        if name in schema.get("properties", ()):
            rules.append(schema["properties"][name])
        rules = rules or [schema.get("additionalProperties", True)]
        return self._matches(schema.get("propertyNames", True), name) and all(self._matches(rule, value) for rule in rules)


def _has_type(value: object, allowed: str | list[str]) -> bool:
    names = [allowed] if isinstance(allowed, str) else allowed
    name = "integer" if isinstance(value, float) and value.is_integer() else _TYPE_NAMES.get(type(value), "null")
    return name in names or (name == "integer" and "number" in names)


def _is_within(number: float, least: float | None, most: float | None) -> bool:
    return not ((least is not None and number < least) or (most is not None and number > most))


def _identity(value: object) -> object:
    """Return a hashable value that compares as in JSON, where `true` is not 1."""
    if isinstance(value, dict):
        return frozenset((name, _identity(item)) for name, item in value.items())
    return tuple(map(_identity, value)) if isinstance(value, list) else (isinstance(value, bool), value)
