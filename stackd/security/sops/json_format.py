"""The SOPS JSON format. SOPS also stores binary data in this format, as the single value `data`."""

from __future__ import annotations

import json
import math
import re
from collections.abc import Mapping
from json.decoder import py_scanstring  # type: ignore[attr-defined]  # not in typeshed; returns the string's end offset

from stackd.security.sops.cipher import INT64, Value, format_float
from stackd.security.sops.document import LIST, MAP, MAX_DEPTH, PREFIX, FileFormat, Leaf, SopsDocument, damaged_error
from stackd.spec.nodes import SourceText

_WHITESPACE = re.compile(r"[ \t\n\r]*")
_LITERAL = re.compile(r"-?(?:0|[1-9]\d*)(?:\.\d+)?(?:[eE][-+]?\d+)?|true|false|null")
_LONGEST_NUMBER = 400
"""Maximum digits in an integer. Python's conversion is quadratic, and fails above a few thousand digits."""

_KEYWORDS: Mapping[str, Value | None] = {"true": True, "false": False, "null": None}


class _Reader:
    """A single-pass JSON parser that records each value's key path and text offsets, so that SOPS values can be replaced in
    place. List indexes are recorded only inside the `sops` metadata section.
    """

    def __init__(self, source: SourceText) -> None:
        self._source = source
        self._text = source.text
        self.leaves: list[Leaf] = []
        self.section: dict[str, str] = {}
        self.section_span: tuple[int, int, int, int] | None = None
        """Start and end offsets of the `sops` metadata member in the JSON text, followed by the same two offsets extended over
        the commas and whitespace around it.
        """

    def read(self) -> SopsDocument:
        at = self._skip_whitespace(0)
        if self._text[at : at + 1] != "{":
            raise self._syntax_error(at, "a file with secrets must begin with {")
        end = self._mapping(at, (), "", 0)
        if self._skip_whitespace(end) != len(self._text):
            raise self._syntax_error(self._skip_whitespace(end), "unexpected data after the top-level object")
        section_spans: tuple[tuple[int, int], ...] = ()
        section_text = ""
        if self.section_span is not None:
            start, stop, before, after = self.section_span
            section_text = self._text[start:stop]
            section_spans = ((before, stop) if self._text[before] == "," else (start, after),)
        return SopsDocument(
            self._source, tuple(self.leaves), section=self.section, section_spans=section_spans, section_text=section_text
        )

    def _mapping(self, at: int, path: tuple[str, ...], name: str, depth: int) -> int:
        at, before = self._skip_whitespace(at + 1), at + 1
        while self._text[at : at + 1] != "}":
            if self._text[at : at + 1] != '"':
                raise self._syntax_error(at, "expected a quoted key or a closing brace")
            start = at
            key, at = self._string(at)
            at = self._skip_whitespace(at)
            if self._text[at : at + 1] != ":":
                raise self._syntax_error(at, "expected a colon after the key")
            is_section = not path and not name and key == PREFIX
            inner = "" if is_section else f"{name}{MAP}{key}" if name else key
            at = self._value(self._skip_whitespace(at + 1), (*path, key), inner, depth + 1)
            end, following = at, self._separator(at, "}")
            if is_section:
                self.section_span = (start, end, before, following)
            before, at = end, following
        return at + 1

    def _list(self, at: int, path: tuple[str, ...], name: str, depth: int) -> int:
        at, index = self._skip_whitespace(at + 1), 0
        while self._text[at : at + 1] != "]":
            end = self._value(at, path, f"{name}{LIST}{index}", depth + 1)
            at, index = self._separator(end, "]"), index + 1
        return at + 1

    def _separator(self, at: int, end: str) -> int:
        """Skip a comma and return the offset of the next item, or return the offset of the closing bracket."""
        at = self._skip_whitespace(at)
        if self._text[at : at + 1] == ",":
            at = self._skip_whitespace(at + 1)
            if self._text[at : at + 1] != end:
                return at
        elif self._text[at : at + 1] == end:
            return at
        raise self._syntax_error(at, "unexpected end of file" if at >= len(self._text) else "missing or extra comma")

    def _value(self, at: int, path: tuple[str, ...], name: str, depth: int) -> int:
        if depth > MAX_DEPTH:
            raise self._syntax_error(at, f"values are nested more than {MAX_DEPTH} levels deep")
        match self._text[at : at + 1]:
            case "{":
                return self._mapping(at, path, name, depth)
            case "[":
                return self._list(at, path, name, depth)
            case '"':
                value, end = self._string(at)
                self._record_value(path, name, value, at, end)
                return end
            case _:
                found = _LITERAL.match(self._text, at)
                if found is None:
                    raise self._syntax_error(at, "unexpected end of file" if at >= len(self._text) else "expected a value")
                self._record_value(
                    path, name, _KEYWORDS[found[0]] if found[0] in _KEYWORDS else _number(found[0]), at, found.end()
                )
                return found.end()

    def _record_value(self, path: tuple[str, ...], name: str, value: Value | None, start: int, end: int) -> None:
        if path[0] != PREFIX:
            self.leaves.append(Leaf(path, value, start, end))
        elif value is not None:
            self.section[name] = str(value).lower() if isinstance(value, bool) else str(value)

    def _string(self, at: int) -> tuple[str, int]:
        try:
            value, end = py_scanstring(self._text, at + 1)
        except json.JSONDecodeError as exc:
            raise self._syntax_error(exc.pos, "invalid or unterminated string") from exc
        return str(value), int(end)

    def _skip_whitespace(self, at: int) -> int:
        found = _WHITESPACE.match(self._text, at)
        return found.end() if found else at

    def _syntax_error(self, at: int, message: str) -> Exception:
        return damaged_error(self._source, min(at, max(len(self._text) - 1, 0)), f"invalid JSON: {message}")


def _number(text: str) -> int | float:
    """Parse a JSON number as a float, as SOPS does.

    An integer that a float cannot represent exactly stays an integer, unless it is too large for 64 bits and is exactly how
    SOPS prints that float.
    """
    number = float(text)
    if any(sign in text for sign in ".eE") or len(text) > _LONGEST_NUMBER:
        return number
    if int(text) not in INT64 and format_float(number) == text:
        return number
    return number if math.isfinite(number) and int(number) == int(text) else int(text)


def _format_plain(document: SopsDocument, leaf: Leaf, value: Value) -> str:
    if isinstance(value, str):
        return json.dumps(value, ensure_ascii=any("\ud800" <= sign <= "\udfff" for sign in value))
    return format_float(value) if isinstance(value, float) else json.dumps(value)


def _format_encrypted(document: SopsDocument, leaf: Leaf, text: str) -> str:
    return f'"{text}"'


def _format_section(values: Mapping[str, object]) -> str:
    inner = json.dumps(values, indent="\t", ensure_ascii=False).replace("\n", "\n\t")
    return f'"{PREFIX}": {inner}'


def _append_section(text: str, section: str) -> str:
    """Insert the `sops` section after the last JSON member, indented like the first member."""
    end = text.rindex("}")
    body = text[:end].rstrip()
    start = _WHITESPACE.match(text, text.index("{") + 1)
    blank = start[0] if start is not None and "\n" in start[0] else "\n\t"
    comma = "" if body.endswith("{") else ","
    return f"{body}{comma}{blank}{section}{text[len(body) : end] or chr(10)}{text[end:]}"


JSON = FileFormat(
    "json", lambda source: _Reader(source).read(), _format_plain, _format_encrypted, _format_section, _append_section
)
