"""The YAML tree of a stack file, with the position of every key and value.

Nodes are purely syntactic: no key has a special meaning here. Aliases turn the tree into an acyclic graph. An anchored node is
shared, and its position is that of its definition.
"""

from __future__ import annotations

import bisect
import difflib
import re
from collections.abc import Iterable
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any

from stackd.base.errors import Position
from stackd.spec.hazards import Hazard

ScalarValue = str | int | float | bool | None

_SHOWN_CHARACTERS = 400
"""Maximum length of the source line stored in an error. Otherwise each error would copy all of a single-line file."""


_LINE_END = re.compile(r"\r\n|\r|\n")


class SourceText:
    """The text of one file, used to build positions for errors.

    YAML 1.1 (the C scanner) recognizes more line breaks than YAML 1.2 (the Python scanner, selected by `yaml_1_2`).
    """

    def __init__(self, file: str, text: str, *, yaml_1_2: bool = False) -> None:
        self.file = file
        self.text = text
        self._yaml_1_2 = yaml_1_2

    @cached_property
    def lines(self) -> list[str]:
        """Return the file's lines, split in the same way as by the YAML scanner."""
        return _LINE_END.split(self.text) if self._yaml_1_2 else self.text.splitlines()

    def position(self, line: int, column: int, length: int = 1) -> Position:
        """Return the file position for an error at `line` and `column`, which are zero-based as in the YAML scanner."""
        text = self.lines[line] if line < len(self.lines) and column < _SHOWN_CHARACTERS else ""
        return Position(self.file, line + 1, column + 1, max(length, 1), text[:_SHOWN_CHARACTERS])

    def offset(self, line: int) -> int:
        """Return the index in the text at which a zero-based line starts."""
        index = 0
        for text in self.lines[:line]:
            index += len(text)
            index += 2 if self.text.startswith("\r\n", index) else 1
        return index

    def place(self, index: int) -> Position:
        """Return the position of the character at `index` in the text."""
        before = (self.text[:index] + "|").splitlines()
        return self.position(len(before) - 1, len(before[-1]) - 1)


@dataclass(slots=True, eq=False)
class Node:
    """A YAML node. `line` and `column` are zero-based, and `length` is the node's extent on its first line."""

    source: SourceText
    line: int
    column: int
    length: int
    is_anchored: bool = field(default=False, kw_only=True)

    def position(self) -> Position:
        return self.source.position(self.line, self.column, self.length)


@dataclass(slots=True, eq=False)
class Scalar(Node):
    """A YAML scalar. `written` is its source text, and `plain` is True if it was unquoted.

    Interpolation replaces `value` once, in place, and sets `broken` if it fails. `hazards` are those of the
    variables that it has used.
    """

    value: ScalarValue
    written: str
    plain: bool
    end_line: int
    interpolated: bool = False
    broken: bool = False
    hazards: tuple[Hazard, ...] = ()


@dataclass(slots=True, eq=False)
class Sequence(Node):
    items: list[Node] = field(default_factory=list)


@dataclass(slots=True, eq=False)
class Entry:
    key: Scalar
    value: Node


@dataclass(slots=True, eq=False)
class Mapping(Node):
    """A YAML mapping. `marked` holds the keys with Compose's `!override` or `!reset` tag. A `!reset` key is left out of
    `entries`.
    """

    entries: dict[str, Entry] = field(default_factory=dict)
    marked: dict[str, Scalar] = field(default_factory=dict)


def plain(node: Node, *, as_written: bool = False) -> Any:
    """Convert a YAML tree to plain Python data. With `as_written`, it has the variables that were since interpolated."""
    match node:
        case Mapping():
            return {name: plain(entry.value, as_written=as_written) for name, entry in node.entries.items()}
        case Sequence():
            return [plain(item, as_written=as_written) for item in node.items]
        case Scalar():
            return node.written if as_written and node.interpolated else node.value
        case _:
            return None


def describe(node: Node) -> str:
    """Describe a node for an error message such as "must be a list, not the number 3"."""
    match node:
        case Mapping():
            return "a mapping"
        case Sequence():
            return "a list"
        case Scalar(value=None):
            return "empty"
        case Scalar(value=bool() as value):
            return "true" if value else "false"
        case Scalar(value=int() | float()):
            return f"the number {shortened(node.written)}"
        case Scalar(value=str() as value):
            return f'the string "{shortened(value)}"'
        case _:
            return "something else"


_MAX_COMPARED = 1000
"""Number of names that `nearest` compares. Of more, it takes the neighbours in the alphabet."""


def nearest(text: str, choices: Iterable[str]) -> str | None:
    """Return the closest match to `text` among `choices`, if any. Upper case in `text` is ignored."""
    folded = text[:80].lower()
    known = {choice if text[:80] == folded else choice.lower(): choice for choice in choices}
    names = sorted(known)
    start = max(0, bisect.bisect(names, folded) - _MAX_COMPARED // 2) if len(names) > _MAX_COMPARED else 0
    close = difflib.get_close_matches(folded, names[start : start + _MAX_COMPARED], n=1)
    return known[close[0]] if close else None


def shortened(text: str, limit: int = 60) -> str:
    """Collapse `text` to one line and truncate it for use in a message."""
    line = " ".join(text.split())
    return line if len(line) <= limit else line[: limit - 3] + "..."
