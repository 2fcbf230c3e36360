"""Tests that the quick schema check agrees with the `jsonschema` library."""

import json
from random import Random

import pytest
from jsonschema import Draft7Validator

from stackd.spec.schema import schema_text
from stackd.spec.schema_match import SchemaMatcher
from tests.fuzz.values import odd_json
from tests.property.spec.test_other_schemas import SETTINGS
from tests.support.stack_files.schema_documents import JUNK, Documents

KEYWORDS = """$ref type enum const anyOf not if properties patternProperties additionalProperties propertyNames required
dependencies maxProperties items minItems maxItems uniqueItems pattern minLength maxLength minimum maximum exclusiveMaximum
"""
NAMES = ("stack", "settings", "cluster")
EDGES = (1.0, 1.2, True, [1, True], [1, 1.0], [{"a": 1}, {"a": 1}], "x" * 501, list(map(str, range(70))), 2**63, {"?": 1})


def keywords(schema):
    for name, rule in schema.items() if isinstance(schema, dict) else ():
        yield name
        if name in ("properties", "patternProperties", "definitions", "dependencies"):
            rule = list(rule.values())
        for part in () if name in ("default", "examples") else rule if isinstance(rule, list) else [rule]:
            yield from keywords(part)


@pytest.mark.parametrize("name", NAMES)
def test_schema_uses_only_keywords_that_the_matcher_knows(name):
    assert set(keywords(json.loads(schema_text(name)))) & set(Draft7Validator.VALIDATORS) <= set(KEYWORDS.split())


@pytest.mark.parametrize("name", NAMES)
def test_matcher_agrees_with_the_library_at_every_key(name):
    schema, random, verdicts = json.loads(schema_text(name)), Random(0), set()
    matcher, library = SchemaMatcher(schema), Draft7Validator(schema)
    if name == "settings":
        lists = ({"stacks": {"a": {key: value}}} for key in ("files", "only", "defaults") for value in (*JUNK, *EDGES))
        documents = [*lists, *(odd_json(random, SETTINGS) for _ in range(300))]
    else:
        documents = [at.wrap(value) for at in Documents(schema).locations() for value in random.sample((*JUNK, *EDGES), 12)]
    for document in documents:
        verdicts.add(expected := library.is_valid(document))
        assert matcher.matches(document) == expected, document
    assert verdicts == {True, False}
