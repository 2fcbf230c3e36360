"""Builds a YAML tree from parser events, and rejects YAML features that stack files do not need.

Depth, aliases and the number of values are counted as the events arrive. The C parser's own composer recurses and crashes on
deep nesting, and a few hundred bytes of nested aliases could exhaust memory. Fatal errors are raised; all others are collected.
"""

from __future__ import annotations

import enum
from collections.abc import Iterable, Iterator
from typing import NamedTuple, NoReturn, assert_never

import msgspec

from stackd.base.errors import Position, StackdError
from stackd.spec.diagnostics.problems import Problems
from stackd.spec.nodes import Entry, Mapping, Node, Scalar, ScalarValue, Sequence, SourceText, describe, shortened
from stackd.spec.yaml import scalars

MAX_DEPTH = 64
"""Maximum nesting depth. The Compose format needs eight levels; the rest is for `x-` sections."""

MAX_VALUES = 300_000
"""Maximum number of values after expanding aliases. 2,000 services with 20 settings each use a third of it."""

CHARACTERS_PER_VALUE = 32
"""Number of characters of a string that count as one extra value toward the limit on YAML values in a stack file (MAX_VALUES).
Otherwise aliases of a long string could expand to gigabytes.
"""

MAX_KEY_CHARACTERS = 1024
"""Maximum key length, which is YAML's limit for implicit keys (YAML 1.2 section 7.4)."""


_TAG_PREFIX = "tag:yaml.org,2002:"
_UNTAGGED = ("", "!")
_MERGE = "<<"

_RESET, _OVERRIDE = "!reset", "!override"
_MERGE_TAGS = (_RESET, _OVERRIDE)
"""Compose tags that control how a value is merged with other files (`merge_tags.py`)."""


class Kind(enum.Enum):
    """The type of a YAML parser event."""

    SCALAR = enum.auto()
    MAPPING = enum.auto()
    SEQUENCE = enum.auto()
    END = enum.auto()
    ALIAS = enum.auto()
    DOCUMENT = enum.auto()


class Event(NamedTuple):
    """A YAML parser event. Lines and columns are zero-based, `tag` is "" if absent, and `plain` means unquoted."""

    kind: Kind
    line: int
    column: int
    end_line: int
    end_column: int
    anchor: str = ""
    tag: str = ""
    text: str = ""
    plain: bool = False


class _Open(msgspec.Struct):
    """A mapping or list that is still being parsed, with its children so far (alternating keys and values for a mapping).

    `values` counts the node and its descendants, and `height` is its number of levels.
    """

    node: Mapping | Sequence
    anchor: str
    children: list[Node] = msgspec.field(default_factory=list)
    values: int = 1
    height: int = 1


class _Anchored(msgspec.Struct, frozen=True):
    node: Node
    values: int
    height: int


def build(events: Iterable[Event], source: SourceText, problems: Problems) -> Node:
    """Build the tree of a single YAML document. Raises StackdError on the first fatal error."""
    builder = _Builder(source, problems)
    for event in _without_empty_documents(events):
        builder.take(event)
    builder.check_marks()
    if builder.root is None:
        hint = "add a service, such as services: {web: {image: nginx}}"
        raise StackdError("spec.yaml.empty", "the file is empty", position=source.position(0, 0), hint=hint)
    return builder.root


def _without_empty_documents(events: Iterable[Event]) -> Iterator[Event]:
    """Drop the events of documents without content, such as the one that a final `---` starts."""
    start: Event | None = None
    for event in events:
        if event.kind is Kind.DOCUMENT:
            start = event
        elif start is None:
            yield event
        elif event.kind is not Kind.SCALAR or event.text or not event.plain:
            yield from (start, event)
            start = None


class _Builder:
    """Builds a YAML tree one event at a time. `_open` is the stack of unfinished collections."""

    def __init__(self, source: SourceText, problems: Problems) -> None:
        self.root: Node | None = None
        self._source = source
        self._problems = problems
        self._open: list[_Open] = []
        self._anchors: dict[str, _Anchored | None] = {}
        self._marks: dict[int, tuple[Node, Event]] = {}
        """YAML nodes tagged `!reset` or `!override`, by `id`. The nodes are kept referenced so that their `id` cannot be
        reused.
        """
        self._marked: set[int] = set()
        self._documents = 0
        self._values = 0

    def take(self, event: Event) -> None:
        match event.kind:
            case Kind.SCALAR:
                values = 1 + len(event.text) // CHARACTERS_PER_VALUE
                self._count(values, event)
                self._attach(self._track_tagged(self._scalar(event), event), event.anchor, values, 0)
            case Kind.MAPPING | Kind.SEQUENCE:
                self._count(1, event)
                self._begin(event)
            case Kind.END:
                done = self._open.pop()
                self._finish(done)
                self._attach(done.node, done.anchor, done.values, done.height)
            case Kind.ALIAS:
                self._alias(event)
            case Kind.DOCUMENT:
                self._documents += 1
                if self._documents > 1:
                    self._fail(
                        event,
                        "spec.yaml.documents",
                        "a stack file must contain only one YAML document",
                        "move this document to its own file",
                    )
            case _:
                assert_never(event.kind)

    def _begin(self, event: Event) -> None:
        self._check_depth(1, event)
        is_mapping = event.kind is Kind.MAPPING
        if event.tag not in (*_UNTAGGED, *_MERGE_TAGS, _TAG_PREFIX + ("map" if is_mapping else "seq")):
            self._unknown_tag(event)
        if event.anchor:
            self._anchors[event.anchor] = None  # still open: an alias to it from inside would be recursive
        location = (self._source, event.line, event.column, _length(event))
        node = Mapping(*location) if is_mapping else Sequence(*location)
        self._track_tagged(node, event)
        self._open.append(_Open(node, event.anchor))

    def _alias(self, event: Event) -> None:
        if event.anchor not in self._anchors:
            self._fail(
                event,
                "spec.yaml.alias",
                f'undefined anchor "{event.anchor}"',
                "define the anchor with &NAME before using it, or quote a value that starts with *",
            )
        anchored = self._anchors[event.anchor]
        if anchored is None:
            self._fail(
                event,
                "spec.yaml.alias",
                f'the anchor "{event.anchor}" contains an alias to itself',
                "use the alias outside of its anchor",
            )
        self._check_depth(anchored.height, event)
        self._count(anchored.values, event)
        self._attach(anchored.node, "", anchored.values, anchored.height)

    def _attach(self, node: Node, anchor: str, values: int, height: int) -> None:
        """Add a finished YAML node to its parent mapping or list."""
        if anchor:
            node.is_anchored = True
            self._anchors[anchor] = _Anchored(node, values, height)
        if not self._open:
            self.root = node
            return
        parent = self._open[-1]
        parent.children.append(node)
        parent.values += values
        parent.height = max(parent.height, height + 1)

    def _finish(self, done: _Open) -> None:
        if isinstance(done.node, Sequence):
            done.node.items = done.children
            return
        entries = done.node.entries
        for key, value in zip(done.children[::2], done.children[1::2], strict=True):
            if isinstance(key, Scalar) and isinstance(key.value, str) and len(key.value) <= MAX_KEY_CHARACTERS:
                if key.value in entries:
                    self._duplicate(key, entries[key.value].key)
                elif not self._record_merge_tag(done.node, key, value):
                    entries[key.value] = Entry(key, value)
            else:
                self._not_a_key(key)
        merge = entries.get(_MERGE)
        if merge is not None and merge.key.plain:
            del entries[_MERGE]
            self._merge(done.node, merge.value)

    def _track_tagged[N: Node](self, node: N, event: Event) -> N:
        """Record the node if it is tagged `!reset` or `!override`, and return it."""
        if event.tag in _MERGE_TAGS:
            self._marks[id(node)] = (node, event)
        return node

    def _record_merge_tag(self, mapping: Mapping, key: Scalar, value: Node) -> bool:
        """Record in the YAML `mapping` that the value of `key` has Compose's `!reset` or `!override` tag, if it does. Return
        True for `!reset`, which means that the key must be left out. Tags inside lists are not recorded.
        """
        marked = self._marks.get(id(value)) if self._marks else None
        if marked is None or not all(isinstance(each.node, Mapping) for each in self._open):
            return False
        self._marked.add(id(value))
        mapping.marked[str(key.value)] = key
        return marked[1].tag == _RESET

    def check_marks(self) -> None:
        """Report Compose's `!reset` and `!override` tags where they cannot be applied: inside a list, or on anything but the
        value of a mapping key.
        """
        for identity, (_, event) in self._marks.items():
            if identity not in self._marked:
                hint = "put the YAML tag between a key and its value, and not inside a list"
                self._problems.error("spec.yaml.tag", f'the tag "{event.tag}" is not allowed here', self._position(event), hint)

    def _merge(self, mapping: Mapping, value: Node) -> None:
        """Apply a `<<` merge key: add the entries of `value` (a mapping or a list of them) that `mapping` lacks. Earlier ones
        win.
        """
        for merged in value.items if isinstance(value, Sequence) else [value]:
            if isinstance(merged, Mapping):
                for name, entry in merged.entries.items():
                    if name not in mapping.marked:
                        mapping.entries.setdefault(name, entry)
            else:
                message = f"<< requires a mapping or a list of mappings, not {describe(merged)}"
                self._problems.error("spec.yaml.merge", message, merged.position())

    def _scalar(self, event: Event) -> Scalar:
        length = _length(event)
        value = self._value(event)
        if "\0" in event.text:
            message = "NUL bytes are not allowed in a stack file, even as an escape"
            self._problems.error(
                "spec.yaml.character", message, self._position(event), "remove the NUL byte: it cannot be passed to a program"
            )
        if not event.text.isascii():
            self._check_lookalikes(event)
        return Scalar(self._source, event.line, event.column, length, value, event.text, event.plain, event.end_line)

    def _check_lookalikes(self, event: Event) -> None:
        """Warn about a lookalike or invisible character in a scalar. Characters written as escapes are intentional."""
        from stackd.spec.diagnostics import lookalikes  # imported lazily: most files are ASCII

        at = lookalikes.find_in_value(event.text)
        if at is not None and event.text[at] in self._source.lines[event.line]:
            message = "the value contains a lookalike or invisible Unicode character"
            hint = lookalikes.hint_for(event.text, at)
            self._problems.warning("spec.text.lookalike", message, self._position(event), hint)

    def _value(self, event: Event) -> ScalarValue:
        """Convert a YAML scalar to a Python value. The type of an unquoted scalar is inferred from its text and a quoted one is
        a string, unless a standard tag such as `!!int` sets the type.
        """
        if not event.tag or event.tag in _MERGE_TAGS:
            return scalars.resolve(event.text) if event.plain else event.text
        name = event.tag.removeprefix(_TAG_PREFIX)
        if event.tag == "!" or name == "str":
            return event.text
        value = scalars.resolve(event.text)
        match name:
            case "null" if value is None:
                return None
            case "bool" if isinstance(value, bool):
                return value
            case "int" if isinstance(value, int) and not isinstance(value, bool):
                return value
            case "float" if isinstance(value, int | float) and not isinstance(value, bool):
                return float(value)
            case "null" | "bool" | "int" | "float":
                self._problems.error("spec.yaml.tag", f'"{shortened(event.text)}" is not a valid {name}', self._position(event))
            case _:
                self._unknown_tag(event)
        return event.text

    def _duplicate(self, key: Scalar, first: Scalar) -> None:
        message = f'duplicate key "{shortened(key.written)}"'
        hint = f"first defined on line {first.line + 1}: merge the two, or remove one"
        if key.written == "x-stackd":  # as when a hint's line is pasted; to remove one would lose a setting
            hint = f"move what it has into the x-stackd on line {first.line + 1}"
        self._problems.error("spec.yaml.duplicate", message, key.position(), hint)

    def _not_a_key(self, key: Node) -> None:
        if isinstance(key, Scalar) and isinstance(key.value, str):
            message, hint = f"a key is longer than {MAX_KEY_CHARACTERS} characters", None
        else:
            message = f"a key must be a string, not {describe(key)}"
            hint = f'put it in quotes: "{shortened(key.written)}"' if isinstance(key, Scalar) and key.written else None
            if isinstance(key, Mapping) and key.position().text[max(key.column - 1, 0) :].startswith("{{"):
                hint = "put the template in quotes"
        self._problems.error("spec.yaml.key", message, key.position(), hint)

    def _unknown_tag(self, event: Event) -> None:
        tag = event.tag.replace(_TAG_PREFIX, "!!")
        message = f'unsupported YAML tag "{shortened(tag)}"'
        self._problems.error(
            "spec.yaml.tag", message, self._position(event), "remove the tag, or quote a value that starts with !"
        )

    def _count(self, values: int, event: Event) -> None:
        self._values += values
        if self._values > MAX_VALUES:
            message = f"the file has more than {MAX_VALUES} values (aliases are expanded, and a long string counts as several)"
            self._fail(event, "spec.limit.values", message, "split the stack, or use fewer aliases inside of anchors")

    def _check_depth(self, levels: int, event: Event) -> None:
        if len(self._open) + levels > MAX_DEPTH:
            self._fail(event, "spec.limit.depth", f"values are nested more than {MAX_DEPTH} levels deep", None)

    def _fail(self, event: Event, code: str, message: str, hint: str | None) -> NoReturn:
        raise StackdError(code, message, position=self._position(event), hint=hint)

    def _position(self, event: Event) -> Position:
        return self._source.position(event.line, event.column, _length(event))


def _length(event: Event) -> int:
    """Return the number of characters to underline in an error about a YAML parser event: its length, or 1 if it spans several
    lines.
    """
    return max(event.end_column - event.column, 1) if event.end_line == event.line else 1
