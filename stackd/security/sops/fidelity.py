"""Checks that encrypting a file in SOPS format preserves every value, and that SOPS itself can read the result.

SOPS stores a parsed value, not its text, so `0123` would be decrypted as `83`. Files are encrypted in place and nobody sees the
values afterwards, so such a value is refused. Messages never include a value.
"""

from __future__ import annotations

import math
import re
from collections.abc import Container, Iterator

from stackd.base.errors import Position, Problem, SpecErrors
from stackd.security.sops.cipher import INT64, Timestamp, secret_bytes
from stackd.security.sops.document import DUPLICATE_KEY, FileFormat, Leaf, SopsDocument
from stackd.security.sops.dotenv_format import DOTENV
from stackd.security.sops.ini_format import INI
from stackd.security.sops.json_format import JSON
from stackd.security.sops.metadata import EncryptionRules
from stackd.spec.diagnostics.problems import MAX_SHOWN

WrittenValue = tuple[tuple[str, ...], str]
"""The key path of a value, and its text in the file."""

_QUOTE_HINT = "put the value in quotes to keep it as it is written"
_SPELLING_HINT = f"{_QUOTE_HINT}, or use the plain spelling, such as 1.5, 420 or true"
_RFC_3339 = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?(Z|[-+]\d\d:\d\d)")


def written_values(document: SopsDocument) -> set[WrittenValue]:
    """Return the key path and source text of every value in a plaintext document, and of every key that SOPS could not read."""
    return {_written(document, leaf) for leaf in (*document.leaves, *(obstacle.leaf for obstacle in document.obstacles))}


def check_values_survive(
    document: SopsDocument, file_format: FileFormat, rules: EncryptionRules, accepted: Container[WrittenValue] = ()
) -> None:
    """Raise SpecErrors (secret.file.lossy) for the values of a plaintext document that encryption would change. `accepted` are
    the values that were just decrypted from an earlier version of the file.
    """
    problems = [
        Problem("secret.file.lossy", f'cannot encrypt "{".".join(leaf.path)}": {reason}', _without_text(document, leaf), hint)
        for leaf, reason, hint in _lossy_values(document, file_format, rules)
        if _written(document, leaf) not in accepted
    ]
    if problems:
        raise SpecErrors(problems[:MAX_SHOWN])


def _lossy_values(document: SopsDocument, file_format: FileFormat, rules: EncryptionRules) -> Iterator[tuple[Leaf, str, str]]:
    """Yield each value that can't be encrypted faithfully, with the reason and a hint."""
    yield from document.obstacles
    seen: set[tuple[str, ...]] = set()
    for leaf in document.leaves:
        if file_format in (DOTENV, INI) and leaf.path in seen:
            yield leaf, *DUPLICATE_KEY
        elif file_format is INI and leaf.value and document.source.text.startswith(("#", ";"), leaf.end):
            yield leaf, "a # or ; in the value starts a comment", f"{_QUOTE_HINT}, or add a space before the comment"
        elif _is_unreadable_number(leaf, file_format, rules):
            yield leaf, "the number is too large for SOPS", _QUOTE_HINT
        elif isinstance(leaf.value, Timestamp) and not _RFC_3339.fullmatch(leaf.value):
            yield leaf, "the value is read as a date, which SOPS would reformat", _QUOTE_HINT
        elif rules.encrypts(leaf.path) and _is_normalized(document, leaf):
            kind = "date" if isinstance(leaf.value, Timestamp) else "boolean" if isinstance(leaf.value, bool) else "number"
            yield leaf, f"the value is read as a {kind}, and would be spelled differently after decryption", _SPELLING_HINT
        seen.add(leaf.path)


def _is_unreadable_number(leaf: Leaf, file_format: FileFormat, rules: EncryptionRules) -> bool:
    """Return True if SOPS would fail on a number, or compute another MAC for it. SOPS parses JSON numbers as floats."""
    if isinstance(leaf.value, float):
        return math.isinf(leaf.value)
    if not isinstance(leaf.value, int):
        return False
    return leaf.value not in INT64 or (
        file_format is JSON and not rules.encrypts(leaf.path) and float(leaf.value) != leaf.value
    )


def _is_normalized(document: SopsDocument, leaf: Leaf) -> bool:
    """Return True if SOPS would rewrite this number, boolean or date in its canonical form, as with `0123` to `83`."""
    if leaf.value is None or type(leaf.value) is str:
        return False
    text = _written(document, leaf)[1].split()[-1].strip("\"'")  # after any YAML tag or anchor
    return text.encode() != secret_bytes(leaf.value)


def _written(document: SopsDocument, leaf: Leaf) -> WrittenValue:
    return leaf.path, document.source.text[leaf.start : leaf.end]


def _without_text(document: SopsDocument, leaf: Leaf) -> Position:
    """Return a value's file position without the source line, so that an error message doesn't print the secret."""
    position = document.position(leaf)
    return Position(position.file, position.line, position.column)
