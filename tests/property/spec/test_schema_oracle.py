"""Tests that the stack file readers and the JSON schema accept the same documents, per schema location and as a whole.

The readers reject everything that the schema rejects, and the schema rejects every structural error. Only the readers check
semantics: units, references and conflicts.
"""

from __future__ import annotations

import json
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from jsonschema import Draft7Validator

from stackd.spec.diagnostics.problems import Problems
from stackd.spec.env.interpolate import interpolate
from stackd.spec.load import parse
from stackd.spec.read.stack import read_stack
from stackd.spec.schema import schema_text
from tests.support.builders.spec import ENVIRONMENT, EVERY_KEY, FILE, FURTHER_KEYS, as_yaml, plain
from tests.support.stack_files.schema_documents import JUNK, TEXTS, Documents, corrupted

pytestmark = pytest.mark.slow

SCHEMA: dict[str, Any] = json.loads(schema_text())
del SCHEMA["properties"]["jobs"]  # they become services before the readers see a file (`spec.compose.jobs`)
ORACLE = Draft7Validator(SCHEMA)
DOCUMENTS = Documents(SCHEMA)

FINER = frozenset({"spec.port.bad", "spec.external.conflict", "spec.route.bad"})
"""Structural errors that a schema pattern cannot express: a bad address or host name, a reversed port range, or settings on an
external object.
"""

SEMANTIC_CODES = frozenset({"spec.value.choice"})
"""Errors that the schema detects but the readers treat as semantic, because the Docker CLI passes such values on unchecked."""

TIMES = settings(max_examples=100, deadline=None, suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large])


def disagreement(document: Any) -> str:
    """Describe how the readers and the schema disagree about a document, or return "" if they agree."""
    problems = Problems()
    root = parse(as_yaml(document), FILE, problems)
    interpolate(root, ENVIRONMENT, problems)
    assert not problems.codes
    read_stack(root, problems)
    read = plain(root)
    if ORACLE.is_valid(read):
        refused = (problems.form_is_wrong and not problems.codes & FINER) or problems.codes & SEMANTIC_CODES
        return f"only the readers refuse: {sorted(problems.codes)}" if refused else ""
    seen = [f"{error.json_path}: {error.message}" for error in ORACLE.iter_errors(read)] if not problems.codes else []
    return f"only the schema refuses: {seen}" if seen else ""


def test_stack_parser_and_json_schema_agree_on_every_value_type_at_every_key() -> None:
    found = {}
    for location in DOCUMENTS.locations():
        for value in (*JUNK, *(text for text in TEXTS if text not in JUNK)):  # all that the tests below draw from
            if difference := disagreement(location.wrap(value)):
                found[f"{location.path}: {value!r}"] = difference
    assert found == {}


@st.composite
def allowed(draw: st.DrawFn) -> Any:
    """Generate a document that the schema allows."""
    return draw(DOCUMENTS.values(SCHEMA))


@TIMES
@given(allowed())
def test_stack_parser_accepts_documents_that_the_json_schema_allows(document: Any) -> None:
    assert not disagreement(document)


@TIMES
@given(allowed().flatmap(lambda document: corrupted(document, 2)))
def test_stack_parser_and_json_schema_agree_on_slightly_corrupted_documents(document: Any) -> None:
    assert not disagreement(document)


@st.composite
def damaged_files(draw: st.DrawFn) -> Any:
    root = parse(draw(st.sampled_from([EVERY_KEY, FURTHER_KEYS])).encode(), FILE, Problems())
    return draw(corrupted(plain(root), draw(st.integers(1, 3))))


@TIMES
@given(damaged_files())
def test_stack_parser_and_json_schema_agree_on_corruptions_of_a_file_that_uses_every_key(document: Any) -> None:
    assert not disagreement(document)
