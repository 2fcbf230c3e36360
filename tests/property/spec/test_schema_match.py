"""The quick check against the published schemas agrees with jsonschema."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

import pytest
from jsonschema import Draft7Validator

from stackd.spec.schema import schema_text
from stackd.spec.schema_check import inlined_schema
from stackd.spec.schema_match import ANNOTATIONS, KEYWORDS, matches
from tests.support.stack_files.schema_documents import JUNK

SCHEMAS = ("stack", "settings", "cluster")
VALUES = (*JUNK, 1.0, 0, 10**20, "x" * 300, ["a", "a"], [1, True], [1, 1.0], [{"a": 1}, {"a": 1}], {"x-a": 1}, {"type": "bind"})


def parts_of(schema: Any) -> Iterator[dict[str, Any]]:
    if isinstance(schema, bool):
        return
    yield schema
    inner = [schema[key] for key in ("items", "not", "if", "then", "additionalProperties", "propertyNames") if key in schema]
    inner += [*schema.get("properties", {}).values(), *schema.get("patternProperties", {}).values(), *schema.get("anyOf", ())]
    for part in inner:
        yield from parts_of(part)


def values_near(part: dict[str, Any]) -> Iterator[Any]:
    """Yield values on both sides of each limit of a schema."""
    yield from part.get("enum", ())
    for keyword in ("minimum", "maximum", "exclusiveMaximum"):
        if keyword in part:
            yield from (part[keyword] + step for step in (-1, 0, 1))
    for keyword in ("minLength", "maxLength", "minItems", "maxItems", "maxProperties"):
        if keyword in part:
            for size in (part[keyword] - 1, part[keyword], part[keyword] + 1):
                keys = [f"a{number}" for number in range(size)]
                yield from ("a" * size, keys, dict.fromkeys(keys, "a"))
    yield dict.fromkeys(part.get("required", ()), "a")
    for key in part.get("properties", ()):
        yield from ({key: "a"}, {key: False})


@pytest.mark.parametrize("name", SCHEMAS)
def test_every_part_of_a_schema_accepts_the_same_values_as_with_jsonschema(name: str) -> None:
    for part in {repr(part): part for part in parts_of(inlined_schema(name))}.values():
        assert part.keys() <= KEYWORDS.keys() | ANNOTATIONS
        assert all(isinstance(needed, list) for needed in part.get("dependencies", {}).values())
        oracle = Draft7Validator(part)
        for value in (*VALUES, *values_near(part)):
            assert matches(part, value) == oracle.is_valid(value), (part, value)


@pytest.mark.parametrize(("replicas", "is_valid"), [(2, True), (-1, False), ([], False)])
def test_inlined_references_keep_their_meaning(replicas: object, is_valid: bool) -> None:
    document = {"services": {"web": {"image": "nginx", "deploy": {"replicas": replicas}}}}
    assert Draft7Validator(json.loads(schema_text())).is_valid(document) == is_valid
    assert matches(inlined_schema("stack"), document) == is_valid
