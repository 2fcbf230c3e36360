"""The SOPS YAML format. The YAML scanner locates each value, and the layout and comments between values are preserved."""

from __future__ import annotations

import re
from bisect import bisect_right
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field

from stackd.security.sops.cipher import Timestamp, Value, is_encrypted_comment
from stackd.security.sops.document import (
    DUPLICATE_KEY,
    LIST,
    MAP,
    MAX_DEPTH,
    PREFIX,
    Comment,
    FileFormat,
    Leaf,
    Obstacle,
    SopsDocument,
    damaged_error,
)
from stackd.spec.diagnostics import lookalikes
from stackd.spec.load import scan
from stackd.spec.nodes import SourceText
from stackd.spec.yaml.scalars import resolve
from stackd.spec.yaml.tree import Event, Kind
from stackd.spec.yaml.writer import quoted_text, scalar_text

INDENT = 4
"""Indentation width that SOPS uses for YAML."""

_DASH = "- "
_COMMENT = re.compile(r"(?:^|(?<=\s))#([^\r\n]*)", re.MULTILINE)
_TIMESTAMP = re.compile(
    r"\d{4}-\d\d?-\d\d?(?:(?:[Tt]|[ \t]+)\d\d?:\d\d?:\d\d?(?:\.\d*)?(?:[ \t]*(?:Z|[-+]\d\d?(?::?\d\d)?))?)?"
)
_TAGS = ("", "!", "tag:yaml.org,2002:str", "tag:yaml.org,2002:int", "tag:yaml.org,2002:float", "tag:yaml.org,2002:bool")


@dataclass(slots=True)
class _OpenCollection:
    """A YAML mapping or list whose end the parser has not reached yet.

    `name` is its flattened key, such as `age__list_0`, which is used only inside the `sops` metadata section. `key` is the
    mapping key whose value comes next, and `keys` are all keys so far.
    """

    is_mapping: bool
    path: tuple[str, ...]
    name: str
    column: int
    in_flow_style: bool
    key: str | None = None
    keys: set[str] = field(default_factory=set)
    items: int = 0


@dataclass(frozen=True, slots=True)
class _Token:
    """The text offsets of a YAML key or value, with the collection that contains it (`within`). It is used to work out which
    mapping a nearby comment belongs to.
    """

    start: int
    end: int
    within: _OpenCollection


class _Reader:
    def __init__(self, source: SourceText) -> None:
        self._source = source
        self._lines = [0]
        for line in source.text.splitlines(keepends=True):
            self._lines.append(self._lines[-1] + len(line))
        self._open: list[_OpenCollection] = []
        self._tokens: list[_Token] = []
        self._leaves: list[Leaf] = []
        self._list_comments: list[Comment] = []
        self._obstacles: list[Obstacle] = []
        self.document_ends: list[int] = []
        """The offset at which each YAML document's top-level mapping ends."""
        self._section: dict[str, str] = {}
        self._section_start: int | None = None
        self._section_spans: list[tuple[int, int]] = []

    def read(self, events: Iterator[Event]) -> SopsDocument:
        for event in events:
            self._handle_event(event)
        self._close_section(len(self._source.text))
        section_text = "".join(self._source.text[start:stop] for start, stop in self._section_spans[:1])
        comments = tuple(
            one for one in self._comments() if not any(start <= one.start < stop for start, stop in self._section_spans)
        )
        return SopsDocument(
            self._source,
            tuple(self._leaves),
            (*comments, *self._list_comments),
            self._section,
            tuple(self._section_spans),
            section_text,
            tuple(self._obstacles),
        )

    def _handle_event(self, event: Event) -> None:
        start = self._lines[min(event.line, len(self._lines) - 1)] + event.column
        match event.kind:
            case Kind.SCALAR:
                self._scalar(event, start)
            case Kind.MAPPING | Kind.SEQUENCE:
                self._begin(event, start)
            case Kind.END:
                if len(self._open) == 1:
                    self.document_ends.append(self._lines[min(event.line, len(self._lines) - 1)])
                    self._close_section(self.document_ends[-1])
                self._open.pop()
            case Kind.ALIAS:
                hint = "replace the alias with its value, because each value is encrypted separately"
                raise damaged_error(self._source, start, "YAML aliases are not allowed in an encrypted file", hint)
            case Kind.DOCUMENT:
                pass

    def _begin(self, event: Event, start: int) -> None:
        is_mapping, in_flow_style = event.kind is Kind.MAPPING, self._source.text[start : start + 1] in ("{", "[")
        if not self._open:
            if not is_mapping:
                raise damaged_error(self._source, start, "a YAML file with secrets must be a mapping, not a list")
            self._open.append(_OpenCollection(True, (), "", event.column, in_flow_style))
            return
        if len(self._open) >= MAX_DEPTH:
            raise damaged_error(self._source, start, f"values are nested more than {MAX_DEPTH} levels deep")
        path, name, around = self._next_node_path(start)
        self._open.append(_OpenCollection(is_mapping, path, name, event.column, in_flow_style or around))

    def _scalar(self, event: Event, start: int) -> None:
        if not self._open:
            if event.text:
                at = lookalikes.find_in_syntax(event.text)
                hint = None if at is None else lookalikes.hint_for(event.text, at)
                raise damaged_error(self._source, start, "a YAML file with secrets must be a mapping, not a single value", hint)
            return
        parent = self._open[-1]
        end = self._end(event, start)
        self._tokens.append(_Token(start, end, parent))
        if parent.is_mapping and parent.key is None:
            self._key(event, parent, start)
            return
        path, name, in_flow_style = self._next_node_path(start)
        value = self._value(event, start)
        if path[0] != PREFIX and not parent.is_mapping and not in_flow_style and self._is_comment_item(event, start):
            self._list_comments.append(Comment(event.text, start - len(_DASH), end, (path,), is_list_item=True))
        elif path[0] != PREFIX:
            # Continuation lines must be indented past the parent's column: that of a mapping's keys or a list's dashes.
            indent = None if in_flow_style else parent.column + INDENT
            self._leaves.append(Leaf(path, value, start, end, indent))
        elif value is not None:
            self._section[name] = event.text

    def _is_comment_item(self, event: Event, start: int) -> bool:
        return is_encrypted_comment(event.text) and self._source.text.endswith(_DASH, 0, start)

    def _key(self, event: Event, parent: _OpenCollection, start: int) -> None:
        if event.plain and not isinstance(resolve(event.text), str):
            raise damaged_error(
                self._source, start, "a key must be a string, not a number, boolean or null", "put the key in quotes"
            )
        if len(self._open) == 1:
            line = self._lines[event.line]
            self._close_section(line)
            if event.text == PREFIX:
                self._section_start = line
        key = Leaf((*parent.path, event.text), None, start, self._tokens[-1].end)
        if event.text in parent.keys:
            self._obstacles.append(Obstacle(key, *DUPLICATE_KEY))
        elif len(self._open) == 1 and not parent.keys and (parent.in_flow_style or event.column):
            reason = "the SOPS metadata can't be added to a document that is indented or in braces"
            self._obstacles.append(Obstacle(key, reason, "start each top-level key at the beginning of a line"))
        parent.key = event.text
        parent.keys.add(event.text)

    def _next_node_path(self, start: int) -> tuple[tuple[str, ...], str, bool]:
        """Advance to the next value of the current YAML mapping or list. Return its key path, the same path in SOPS's flattened
        form (such as `age__list_0`), and whether it is inside a flow-style collection.
        """
        parent = self._open[-1]
        if not parent.is_mapping:
            name = f"{parent.name}{LIST}{parent.items}"
            parent.items += 1
            return parent.path, name, parent.in_flow_style
        if parent.key is None:
            raise damaged_error(self._source, start, "a key must be a string, not a list or mapping")
        key, parent.key = parent.key, None
        name = f"{parent.name}{MAP}{key}" if parent.name else key
        return (*parent.path, key), "" if len(self._open) == 1 and key == PREFIX else name, parent.in_flow_style

    def _value(self, event: Event, start: int) -> Value | None:
        if event.tag not in _TAGS:
            tag = event.tag.replace("tag:yaml.org,2002:", "!!")
            raise damaged_error(
                self._source,
                start,
                f"the YAML tag {tag} is not allowed in an encrypted file",
                "remove the tag, or put the value in quotes",
            )
        if event.tag[-4:] in ("!", ":str") or (not event.plain and not event.tag):
            return event.text
        return Timestamp(_normalize_timestamp(event.text)) if _TIMESTAMP.fullmatch(event.text) else resolve(event.text)

    def _end(self, event: Event, start: int) -> int:
        """Return the end offset of a scalar, excluding the trailing blank lines that the scanner includes in a block scalar."""
        end = self._lines[min(event.end_line, len(self._lines) - 1)] + event.end_column
        return start + len(self._source.text[start:end].rstrip()) if event.end_line > event.line else end

    def _close_section(self, end: int) -> None:
        if self._section_start is not None:
            self._section_spans.append((self._section_start, end))
            self._section_start = None

    def _comments(self) -> list[Comment]:
        """Return the YAML comments found between keys and values."""
        text, found = self._source.text, []
        starts = [token.start for token in self._tokens]
        for comment in _COMMENT.finditer(text):
            index = bisect_right(starts, comment.start())
            before, after = self._tokens[max(index - 1, 0) : index], self._tokens[index : index + 1]
            if before and comment.start() < before[0].end:
                continue  # the # is inside a value
            is_trailing = bool(before) and "\n" not in text[before[0].end : comment.start()]
            column = comment.start() - self._lines[bisect_right(self._lines, comment.start()) - 1]
            # As in SOPS, a comment that is indented deeper than the next key belongs to the collection before it.
            ends_collection = is_trailing or column > (after[0].within.column if after else 0)
            nearest = (*before, *after) if ends_collection else (*after, *before)
            paths = [token.within.path[:length] for token in nearest for length in range(len(token.within.path), -1, -1)]
            if not paths or not (after or ends_collection):
                paths.insert(0, ())  # the top-level `sops` key will follow
            found.append(Comment(comment[1], comment.start(1), comment.end(1), tuple(dict.fromkeys(paths))))
        return found


def _normalize_timestamp(text: str) -> str:
    """Normalize a YAML timestamp to RFC 3339, as SOPS does. An unrecognized format is returned unchanged."""
    found = re.fullmatch(r"(\d{4}-\d\d-\d\d)(?:[Tt ](\d\d:\d\d:\d\d)(?:\.(\d*?)0*)?(Z|[-+]\d\d:\d\d)?)?", text)
    if found is None:
        return text
    day, time, fraction, zone = found.groups()
    return f"{day}T{time or '00:00:00'}{'.' + fraction if fraction else ''}{(zone or 'Z').replace('+00:00', 'Z')}"


def _read(source: SourceText) -> SopsDocument:
    return scan(source, lambda events: _Reader(source).read(events))


def _format_plain(document: SopsDocument, leaf: Leaf, value: Value) -> str:
    if isinstance(value, Timestamp) or not isinstance(value, str):
        return str(value) if isinstance(value, Timestamp) else scalar_text(value)
    if leaf.indent is None:
        return quoted_text(value)  # in flow style, a comma would end an unquoted value
    return _format_block_scalar(document, leaf, value) or scalar_text(value)


def _format_block_scalar(document: SopsDocument, leaf: Leaf, text: str) -> str | None:
    """Format a multi-line string as a YAML block scalar, or return None if it must be quoted."""
    rest = document.source.text[leaf.end :].partition("\n")[0]
    if leaf.indent is None or rest.strip() or "\n" not in text.rstrip("\n") or text[0].isspace() or "\r" in text:
        return None
    lines = text.rstrip("\n").split("\n")
    if not all(line.replace("\t", " ").isprintable() for line in lines):
        return None
    ends = len(text) - len(text.rstrip("\n"))
    if ends > 1:
        return None
    blank = " " * leaf.indent
    return "\n".join(("|" if ends else "|-", *(f"{blank}{line}" if line else "" for line in lines)))


def _format_encrypted(document: SopsDocument, leaf: Leaf, text: str) -> str:
    return f'"{text}"' if leaf.indent is None or not text else text


def _format_section(values: Mapping[str, object]) -> str:
    return f"{PREFIX}:\n{''.join(f'{line}{chr(10)}' for line in _lines(values, INDENT))}"


def _lines(values: Mapping[str, object], column: int) -> list[str]:
    """Format scalars and lists of mappings as YAML lines, in the layout that SOPS uses."""
    lines: list[str] = []
    blank = " " * column
    for name, value in values.items():
        match value:
            case list():
                lines.append(f"{blank}{name}:")
                for item in value:
                    first, *others = _lines(item, column + INDENT + 2)
                    lines += [f"{blank}{' ' * INDENT}- {first.lstrip()}", *others]
            case str() if "\n" in value:
                inner = " " * (column + 2)
                lines += [f"{blank}{name}: |", *(f"{inner}{line}" for line in value.rstrip("\n").split("\n"))]
            case str() if value.startswith("ENC["):
                lines.append(f"{blank}{name}: {value}")
            case _:
                lines.append(f"{blank}{name}: {scalar_text(value)}")
    return lines


def _append_section(text: str, section: str) -> str:
    """Add the `sops` section to every YAML document in the text, as SOPS requires."""
    source = SourceText("", text if text.endswith("\n") else f"{text}\n")
    reader = _Reader(source)
    scan(source, reader.read)
    ends = reader.document_ends
    return section.join(source.text[start:stop] for start, stop in zip((0, *ends), (*ends, None), strict=True))


YAML = FileFormat("yaml", _read, _format_plain, _format_encrypted, _format_section, _append_section)
