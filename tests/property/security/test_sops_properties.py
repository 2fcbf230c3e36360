"""Property tests of SOPS encryption: any content round-trips, and tampering never yields different values."""

from __future__ import annotations

import json
from typing import Any

from hypothesis import given, settings
from hypothesis import strategies as st

from stackd.base.errors import StackdError
from stackd.security import age
from stackd.security.sops.file import EncryptedFile, encrypt
from stackd.spec.diagnostics.problems import Problems
from stackd.spec.load import parse
from stackd.spec.nodes import plain
from stackd.spec.yaml.writer import yaml_text

ME = age.new_identity()
RECIPIENTS = [age.recipient_of(ME)]
NOW = "2026-05-01T12:00:00Z"

TEXTS = st.text(st.characters(exclude_categories=["Cs", "Cc"]) | st.sampled_from("\n\t \"'#:{}[],&*|>%@`"), max_size=20)
NAMES = TEXTS.filter(lambda name: name not in ("", "sops", "<<"))
FLOATS = st.integers(-(10**14), 10**14).map(lambda number: (number + 0.5) / 100)
"""Floats that are written as SOPS spells them. Other spellings are refused."""
VALUES = TEXTS | st.integers(-(2**53), 2**53) | FLOATS | st.booleans() | st.none()
TREES = st.recursive(
    VALUES, lambda inner: st.lists(inner, max_size=3) | st.dictionaries(NAMES, inner, max_size=3), max_leaves=8
)
FILES = st.dictionaries(NAMES, TREES, min_size=1, max_size=4).filter(lambda tree: any(map(_has_value, tree.values())))


def _has_value(tree: Any) -> bool:
    if isinstance(tree, dict | list):
        return any(map(_has_value, tree.values() if isinstance(tree, dict) else tree))
    return True


def opened(data: bytes, name: str) -> EncryptedFile:
    return EncryptedFile(data, name)


def key_of(file: EncryptedFile) -> bytes:
    key = file.data_key([ME])
    assert key is not None
    return key


@settings(max_examples=30, deadline=None)
@given(FILES)
def test_sops_yaml_round_trip_preserves_values(tree: dict[str, Any]) -> None:
    file = opened(encrypt(yaml_text(tree).encode(), "a.yaml", RECIPIENTS, NOW), "a.yaml")
    content = file.open(key_of(file)).content
    assert plain(parse(content, "a.yaml", Problems())) == tree
    assert opened(file.with_content(key_of(file), content, NOW), "a.yaml").open(key_of(file)).content == content


@settings(max_examples=30, deadline=None)
@given(FILES, st.sampled_from([None, 2, "\t"]))
def test_sops_json_round_trip_preserves_values(tree: dict[str, Any], indent: int | str | None) -> None:
    text = json.dumps(tree, indent=indent).encode()
    file = opened(encrypt(text, "a.json", RECIPIENTS, NOW), "a.json")
    found = file.open(key_of(file)).content
    assert json.loads(found, parse_int=float) == json.loads(text, parse_int=float)


@settings(max_examples=60, deadline=None)
@given(st.from_regex(r"[-+]?(0[xob])?[0-9_]{1,24}(\.[0-9]{0,20})?(e[-+]?[0-9]{1,3})?", fullmatch=True) | st.floats().map(repr))
def test_value_that_looks_like_a_number_is_refused_or_decrypts_to_the_same_text(text: str) -> None:
    try:
        file = opened(encrypt(f"a: {text}\n".encode(), "a.yaml", RECIPIENTS, NOW), "a.yaml")
    except StackdError as error:
        assert error.code == "secret.file.lossy"  # noqa: PT017  # refusal is also a valid outcome
        return
    assert file.open(key_of(file)).values["a"] == text.encode()


@settings(max_examples=20, deadline=None)
@given(st.binary(max_size=200).filter(lambda content: b"ENC[" not in content))
def test_sops_binary_round_trip_preserves_bytes(content: bytes) -> None:
    file = opened(encrypt(content, "a.key", RECIPIENTS, NOW), "a.key")
    assert file.open(key_of(file)).content == content


PLAIN = b"a: secret\nb: [one, 2, true]\nc:\n    d: |\n        x\n        y\nopen_unencrypted: 1\n"
SEALED = encrypt(PLAIN, "a.yaml", RECIPIENTS, NOW)
KEY = key_of(opened(SEALED, "a.yaml"))
VALUES_BEFORE = sorted(opened(SEALED, "a.yaml").open(KEY).values.values())


@settings(max_examples=150, deadline=None)
@given(
    st.integers(0, len(SEALED)), st.integers(0, 60), st.binary(max_size=4) | st.sampled_from([b"\n", b"  ", b"{", b'"', b"#"])
)
def test_corrupted_sops_file_is_rejected_or_decrypts_to_the_same_values(start: int, length: int, put: bytes) -> None:
    try:
        found = opened(SEALED[:start] + put + SEALED[start + length :], "a.yaml").open(KEY)
    except StackdError as error:
        assert error.code.startswith(("secret.file.", "spec.yaml."))  # noqa: PT017  # rejection is also a valid outcome
        return
    assert sorted(found.values.values()) == VALUES_BEFORE
