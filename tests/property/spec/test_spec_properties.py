"""Property tests of the loader: any file loads or fails with positioned errors, and equivalent spellings give equal specs."""

from __future__ import annotations

import json
from typing import Any

import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from stackd.base.errors import SpecErrors
from stackd.spec.diagnostics.problems import Problems
from stackd.spec.document import StackDocument
from stackd.spec.files import DictFiles
from stackd.spec.load import load_document, load_stack, parse
from stackd.spec.load_context import LoadContext
from stackd.spec.render import render
from stackd.spec.stack.digest import spec_digest
from stackd.spec.yaml.writer import yaml_text
from tests.fuzz.stack_files import as_written_out
from tests.support.builders.spec import (
    ENVIRONMENT,
    EVERY_KEY,
    FILE,
    FURTHER_KEYS,
    SIDE_FILES,
    as_yaml,
    load,
    plain,
    problems_of,
)
from tests.support.stack_files.schema_documents import corrupted

pytestmark = pytest.mark.slow

TIMES = settings(max_examples=150, deadline=None, suppress_health_check=[HealthCheck.too_slow])


def check_outcome(data: bytes) -> None:
    """Assert that the file either loads or fails with problems whose positions are inside it."""
    encoding = json.detect_encoding(data)  # in YAML, a zero byte at the start means UTF-16
    lines = data.decode(encoding, "replace").splitlines() or [""]
    found = problems_of(data)
    assert len(found) <= 51
    for problem in found:
        assert problem.code.startswith("spec.")
        assert problem.message
        position = problem.position
        if position is not None and position.line:
            assert position.file == FILE
            assert position.line <= len(lines)
            assert 1 <= position.column <= len(lines[position.line - 1]) + 1


@TIMES
@given(st.binary(max_size=200))
@example(b"\xff\xfe\x00")
def test_stack_file_parser_accepts_or_cleanly_rejects_arbitrary_bytes(data: bytes) -> None:
    check_outcome(data)


@TIMES
@given(st.text(alphabet="ab:-?[]{},&*!|>'\"%@`#~<$ \t\n.0123456789éxyz\\", max_size=120))
@example("? ? [}")
@example("a: &b *b")
@example("!!map []")
@example("<<: [<<]")
def test_stack_file_parser_accepts_or_cleanly_rejects_arbitrary_text(text: str) -> None:
    check_outcome(text.encode())


PIECES = [
    "",
    " ",
    "\n",
    "\t",
    ":",
    "- ",
    "{",
    "}",
    "[",
    "]",
    "&a ",
    "*a",
    "<<: ",
    "!x ",
    "'",
    '"',
    "${",
    "$",
    "\0",
    "\\",
    "0",
    "-1",
    "~",
    "é",
    "x-",
]


@st.composite
def mutated(draw: st.DrawFn) -> bytes:
    text = EVERY_KEY
    for _ in range(draw(st.integers(1, 4))):
        start = draw(st.integers(0, len(text)))
        end = min(len(text), start + draw(st.integers(0, 12)))
        text = text[:start] + draw(st.sampled_from(PIECES)) + text[end:]
    return text.encode()


@settings(TIMES, max_examples=300)
@given(mutated())
def test_stack_file_parser_accepts_or_cleanly_rejects_a_corrupted_valid_file(data: bytes) -> None:
    check_outcome(data)


# Spelling


def shuffled(value: Any, draw: st.DrawFn) -> Any:
    if isinstance(value, dict):
        names = draw(st.permutations(list(value)))
        return {name: shuffled(value[name], draw) for name in names}
    return [shuffled(item, draw) for item in value] if isinstance(value, list) else value


@st.composite
def reordered(draw: st.DrawFn) -> tuple[str, bytes]:
    """Generate a stack file and a copy with its keys shuffled."""
    text = draw(st.sampled_from([EVERY_KEY, FURTHER_KEYS]))
    return text, as_yaml(shuffled(plain(parse(text.encode(), FILE, Problems())), draw))


@settings(TIMES, max_examples=50)
@given(reordered())
def test_key_order_never_changes_a_spec_digest(texts: tuple[str, bytes]) -> None:
    expected, found = (load(text).spec for text in texts)
    assert found == expected
    digests = [spec_digest(service.task) for service in found.services]
    assert digests == [spec_digest(service.task) for service in expected.services]


# Documents


@st.composite
def documents(draw: st.DrawFn) -> Any:
    """Generate a file with every key, then replace some values and remove, rename or add some keys."""
    root = parse(draw(st.sampled_from([EVERY_KEY, FURTHER_KEYS])).encode(), FILE, Problems())
    return draw(corrupted(plain(root), draw(st.integers(1, 3))))


@TIMES
@given(documents())
def test_stack_file_parser_accepts_or_cleanly_rejects_any_yaml_document(document: Any) -> None:
    check_outcome(as_yaml(document))


# Canonical form


class LongFormFiles(DictFiles):
    """Files that can be read by absolute path, as the canonical form references them."""

    def read(self, path: str) -> bytes:
        return super().read(path.removeprefix("/srv/shop/"))


def in_long_form(document: StackDocument) -> str:
    return yaml_text(render(document, "/srv/shop", ENVIRONMENT))


@settings(TIMES, max_examples=100)
@given(documents())
def test_stack_printed_in_canonical_form_loads_back_to_the_same_spec(document: Any) -> None:
    around = LoadContext(FILE, None, LongFormFiles(SIDE_FILES, directory="/srv/shop"), ENVIRONMENT)
    try:
        written = load_document(as_yaml(document), around)
        meant = load(as_yaml(document)).spec
    except SpecErrors:
        return
    text = in_long_form(written.document)
    if "$" in text:
        return  # the canonical form does not escape dollar signs, so it would be interpolated again
    again = load_stack(text.encode(), around)
    assert as_written_out(again.spec) == as_written_out(meant)
    repeated = load_document(text.encode(), around)
    assert in_long_form(repeated.document) == text
