"""Tests that serialized YAML round-trips through both YAML 1.1 and 1.2 parsers."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from ruamel.yaml import YAML

from stackd.spec.diagnostics.problems import Problems
from stackd.spec.env.encrypted import is_encrypted
from stackd.spec.load import parse
from stackd.spec.nodes import plain
from stackd.spec.yaml.writer import yaml_text

TEXTS = st.text(st.characters(exclude_categories=["Cs"], exclude_characters="\0"), max_size=20).filter(
    lambda text: not is_encrypted(text.encode())  # the parser refuses files with the marker of SOPS
)
SCALARS = TEXTS | st.integers(-(2**63), 2**64 - 1) | st.booleans() | st.none() | st.floats(allow_nan=False)
DOCUMENTS = st.dictionaries(
    TEXTS,
    st.recursive(SCALARS, lambda inner: st.lists(inner, max_size=3) | st.dictionaries(TEXTS, inner, max_size=3)),
    min_size=1,
)


def old_reader() -> YAML:
    yaml = YAML(typ="safe", pure=True)
    yaml.version = (1, 1)
    return yaml


@given(DOCUMENTS)
def test_serialized_yaml_round_trips(document: dict[str, Any]) -> None:
    assert plain(parse(yaml_text(document).encode(), "printed", Problems())) == document


@pytest.mark.parametrize(
    "text",
    ["yes", "No", "on", "y", "1", "1.5", "1e3", "0x1F", "1_000", "22:22", "2024-01-02", "~", "null", "", "-", "- a", "? b",
     ":", "a: b", "a #b", "#", "@a", "`", "%a", "&a", "*a", "!a", "{a", "[a", "|", ">", "'a", '"a', "a\nb", " a", "a ", "=",
     "<<", ".inf", "\x85", "\u2028", "\ufeff", "é", "😀", "---", "...", "True"],
)  # fmt: skip
def test_ambiguous_strings_stay_strings_in_serialized_yaml(text: str) -> None:
    written = yaml_text({"a": text, "b": [text]})
    assert old_reader().load(written) == {"a": text, "b": [text]}
    assert plain(parse(written.encode(), "printed", Problems())) == {"a": text, "b": [text]}


def test_yaml_is_serialized_in_conventional_block_style() -> None:
    document = {"services": {"web": {"command": ["a b", "--x=1"], "ports": [{"target": 80}, {"target": 81}], "none": {}}}}
    assert yaml_text(document) == (
        "services:\n  web:\n    command:\n      - a b\n      - --x=1\n    ports:\n      - target: 80\n      - target: 81\n"
        "    none: {}\n"
    )
