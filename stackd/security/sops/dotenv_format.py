"""The SOPS dotenv format: `NAME=value` lines, with metadata in variables that begin with `sops_`."""

from __future__ import annotations

import re
from collections.abc import Mapping

from stackd.security.sops.cipher import Value
from stackd.security.sops.document import PREFIX, Comment, FileFormat, Leaf, SopsDocument, damaged_error, flatten
from stackd.spec.nodes import SourceText

_METADATA_PREFIX = f"{PREFIX}_"
_LINE = re.compile(r"[^\r\n]*(?:\r*\n|\r|)")
"""Matches one line. `str.splitlines` would also split a value at characters such as U+2028."""
_BLANK_LINE = re.compile(r"^[ \t\r]+$", re.MULTILINE)


def _read(source: SourceText) -> SopsDocument:
    leaves: list[Leaf] = []
    comments: list[Comment] = []
    section: dict[str, str] = {}
    section_spans: list[tuple[int, int]] = []
    at = 0
    for line in filter(None, _LINE.findall(source.text)):
        start, at, text = at, at + len(line), line.rstrip("\r\n")
        name, equals, value = text.partition("=")
        if not text.strip():
            continue
        if text.startswith("#"):
            comments.append(Comment(text[1:], start + 1, start + len(text)))
        elif not equals:
            raise damaged_error(source, start, "invalid dotenv line: missing =", "write NAME=VALUE")
        elif name.startswith(_METADATA_PREFIX):
            section[name.removeprefix(_METADATA_PREFIX)] = _unescape_newlines(value)
            section_spans.append((start, at))
        else:
            leaves.append(Leaf((name,), _unescape_newlines(value), start + len(name) + 1, start + len(text)))
    section_text = "".join(source.text[start:end] for start, end in section_spans)
    return SopsDocument(source, tuple(leaves), tuple(comments), section, tuple(section_spans), section_text)


def _unescape_newlines(value: str) -> str:
    return value.replace("\\n", "\n")


def _escape_newlines(value: str) -> str:
    return value.replace("\n", "\\n")


def _format_plain(document: SopsDocument, leaf: Leaf, value: Value) -> str:
    return _escape_newlines(str(value).lower() if isinstance(value, bool) else str(value))


def _format_section(values: Mapping[str, object]) -> str:
    return "".join(f"{_METADATA_PREFIX}{name}={_escape_newlines(value)}\n" for name, value in sorted(flatten(values).items()))


def _append_section(text: str, section: str) -> str:
    """Append the metadata, and empty the lines that have only spaces, which SOPS rejects."""
    text = _BLANK_LINE.sub("", text)
    return f"{text}{'' if not text or text.endswith(chr(10)) else chr(10)}{section}"


DOTENV = FileFormat("dotenv", _read, _format_plain, lambda document, leaf, text: text, _format_section, _append_section)
