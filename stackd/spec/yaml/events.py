"""The adapter of ruamel.yaml: turns text into parser events, and the parser's errors into ones that say what to change."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Any

from ruamel.yaml import YAML
from ruamel.yaml.cyaml import CParser  # type: ignore[attr-defined]
from ruamel.yaml.error import MarkedYAMLError, YAMLError
from ruamel.yaml.events import (
    AliasEvent,
    DocumentStartEvent,
    MappingEndEvent,
    MappingStartEvent,
    ScalarEvent,
    SequenceEndEvent,
    SequenceStartEvent,
)

from stackd.base.errors import Position, StackdError
from stackd.spec.nodes import SourceText
from stackd.spec.yaml.tree import Event, Kind

MAX_PURE_CHARACTERS = 128 * 1024
"""Maximum file length for the pure Python YAML parser, which takes about a second for this much. Larger files need the C
parser, so they must quote colons inside brackets.
"""


class ColonInFlowError(Exception):
    """Raised when the C parser finds an unquoted colon in a flow collection, as in `[http://host]`."""


def events_of(source: SourceText, *, pure: bool) -> Iterator[Event]:
    """Parse YAML text and yield its events (scalar, start of a mapping, and so on). Raises StackdError for invalid YAML.

    The C parser implements YAML 1.1, where a plain scalar in a flow collection cannot contain a colon. YAML 1.2 allows it and
    stack files use it (`test: [CMD, curl, http://localhost]`), so such files go through the slower pure Python parser, selected
    by `pure`.
    """
    try:
        for event in _parser_events(source.text, pure=pure):
            translated = _translated(event)
            if translated is not None:
                yield translated
    except MarkedYAMLError as exc:
        if not pure and exc.problem == "found unexpected ':'" and len(source.text) <= MAX_PURE_CHARACTERS:
            raise ColonInFlowError from exc
        raise _syntax_error(exc, source) from exc
    except YAMLError as exc:
        raise StackdError("spec.yaml.syntax", f"invalid YAML: {exc}", position=source.position(0, 0)) from exc


def _parser_events(text: str, *, pure: bool) -> Iterable[object]:
    if pure:
        return YAML(typ="safe", pure=True).parse(text)  # type: ignore[no-any-return]
    return iter(CParser(text).get_event, None)  # `YAML` would search the disk for plug-ins each time


_KINDS = {
    ScalarEvent: Kind.SCALAR,
    MappingStartEvent: Kind.MAPPING,
    MappingEndEvent: Kind.END,
    SequenceStartEvent: Kind.SEQUENCE,
    SequenceEndEvent: Kind.END,
    AliasEvent: Kind.ALIAS,
    DocumentStartEvent: Kind.DOCUMENT,
}


def _translated(event: Any) -> Event | None:
    """Convert a ruamel.yaml parser event to stackd's own event type, or return None if it is not needed to build the tree."""
    kind = _KINDS.get(type(event))
    if kind is None:
        return None
    start = event.start_mark
    end = event.end_mark
    if kind is Kind.SCALAR:
        anchor = event.anchor or ""
        return Event(kind, start.line, start.column, end.line, end.column, anchor, _tag(event), event.value, not event.style)
    if kind in (Kind.END, Kind.DOCUMENT):
        return Event(kind, start.line, start.column, end.line, end.column)
    tag = "" if kind is Kind.ALIAS else _tag(event)
    return Event(kind, start.line, start.column, end.line, end.column, event.anchor or "", tag)


def _tag(event: Any) -> str:
    """Return a YAML event's tag with the `!!` handle expanded, or "" if it has none."""
    return str(event.tag) if event.tag else ""


_COMPARE = "check the indentation against the lines above"
_SYNTAX = (
    ("mapping values are not allowed", 'unexpected ": "', f"quote a value that contains a colon, or {_COMPARE}"),
    ("cannot start any token", "a value cannot start with this character", "quote a value that starts with @, ` or %"),
    ("found unexpected ':'", "unexpected colon", "inside brackets, quote a value that contains a colon"),
    ("did not find expected key", "this line does not continue the mapping above", _COMPARE),
    (
        "did not find expected '-' indicator",
        "expected an item of the list above",
        f"start each item with a dash, or {_COMPARE}",
    ),
    ("could not find expected ':'", "missing colon after a key", 'separate the key and its value with ": "'),
    ("did not find expected ',' or", "unclosed bracket or missing comma", None),
    ("unknown escape character", "unknown escape sequence", "write two backslashes, or use single quotes"),
)
"""Maps the YAML scanner's errors to user-friendly messages and hints."""

_EQUALS = re.compile(r" *[A-Za-z_][\w.-]* *(=)(?: .*)?")

_UNQUOTED = re.compile(r""""[^"]*"|'[^']*'|(?:^|(?<=\s))#.*""")
"""Matches quoted strings and comments, which may contain any character."""

_MISSING_SPACE = re.compile(r"( *(?:- )?)([A-Za-z_][\w.-]*:)\S[^#]*")
"""Matches a `key:value` line that is missing the space after the colon."""


def _syntax_error(error: MarkedYAMLError, source: SourceText) -> StackdError:
    """Convert a YAML scanner error to a user-friendly error at the position of the likely mistake."""
    problem = error.problem or "syntax error"
    mark, context = error.problem_mark, error.context_mark
    tab = _tab_position(source, mark.line if mark else 0)
    if tab is not None and ("tab character" in problem or "cannot start any token" in problem):
        return StackdError(
            "spec.yaml.tab", "tabs are not allowed for indentation in YAML", position=tab, hint="indent with spaces"
        )
    if mark is not None and mark.line < len(source.lines) and source.lines[mark.line][mark.column :].startswith("\t"):
        position = source.position(mark.line, mark.column)
        return StackdError(
            "spec.yaml.tab", "a tab is not allowed here in YAML", position=position, hint="replace it with a space"
        )
    if context is not None and "unexpected end of stream" in problem:
        return StackdError("spec.yaml.syntax", "unterminated quoted string", position=_mark_position(source, context))
    if "mapping values are not allowed" in problem and (blank := _missing_space_error(source, mark.line)) is not None:
        return blank
    if (cause := paste_error(source, mark.line if mark else 0)) is not None:
        return cause
    known = next(((summary, hint) for part, summary, hint in _SYNTAX if part in problem), None)
    summary, hint = known or (f"{error.context}: {problem}" if error.context else problem, None)
    return StackdError("spec.yaml.syntax", f"invalid YAML: {summary}", position=_mark_position(source, mark), hint=hint)


def paste_error(source: SourceText, line: int) -> StackdError | None:
    """Return a more helpful error if the YAML syntax error on `line` seems to come from copying and pasting, else None.

    This detects stray lines such as a Markdown code fence, and Unicode lookalikes such as curly quotes on this line or the
    previous one.
    """
    from stackd.spec.diagnostics import lookalikes, paste_artifacts

    found = paste_artifacts.find_pasted_line(source, line)
    if found is not None:
        number, what, hint = found
        position = source.position(number, 0, len(source.lines[number]))
        return StackdError("spec.yaml.syntax", f"invalid YAML: this line is {what}", position=position, hint=hint)
    written = [number for number in range(min(line, len(source.lines) - 1), -1, -1) if source.lines[number].strip()]
    for number in written[:2]:
        text = _UNQUOTED.sub(lambda part: "x" * len(part[0]), source.lines[number])
        if (at := lookalikes.find_in_syntax(text)) is not None:
            message = "invalid YAML: found a lookalike or invisible Unicode character"
            hint = lookalikes.hint_for(source.lines[number], at)
            return StackdError("spec.yaml.syntax", message, position=source.position(number, at), hint=hint)
    return None


def _missing_space_error(source: SourceText, line: int) -> StackdError | None:
    """Return an error for a line like `image:nginx` or `image = nginx`, which the scanner only notices on the next line."""
    before = source.lines[line - 1] if 0 < line < len(source.lines) else ""
    if equals := _EQUALS.fullmatch(before):
        position = source.position(line - 1, equals.start(1))
        return StackdError(
            "spec.yaml.syntax", "a key must be followed by a colon, not by =", position=position, hint='write ": "'
        )
    found = _MISSING_SPACE.fullmatch(before)
    if found is None:
        return None
    position = source.position(line - 1, len(found[1]), len(found[2]))
    return StackdError(
        "spec.yaml.syntax", f'missing space after "{found[2]}"', position=position, hint="add a space before the value"
    )


def _tab_position(source: SourceText, line: int) -> Position | None:
    """Return the position of the first tab in the indentation of `line`, if any."""
    text = source.lines[line] if line < len(source.lines) else ""
    column = text.find("\t", 0, len(text) - len(text.lstrip()))
    return source.position(line, column) if column >= 0 else None


def _mark_position(source: SourceText, mark: Any) -> Position:
    """Convert a YAML scanner mark to a file position. A mark past the end of the text maps to the last line."""
    if mark is None or not source.lines:
        return source.position(0, 0)
    last = len(source.lines) - 1
    return source.position(mark.line, mark.column) if mark.line <= last else source.position(last, len(source.lines[last]))
