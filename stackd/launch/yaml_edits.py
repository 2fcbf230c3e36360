"""Sets values in a YAML file, at the positions that the parser reports. All other text stays as it is.

Each result is parsed again, and refused unless exactly that value has changed.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

from stackd.base.errors import Refused
from stackd.gitops.layout.not_stacks import yaml_root
from stackd.launch.findings import Edit, Override, Tag
from stackd.spec import nodes
from stackd.spec.load import scan
from stackd.spec.yaml.tree import Event, Kind
from stackd.spec.yaml.writer import quoted_text, scalar_text


@dataclass(slots=True)
class _Span:
    """A node as it is written, with its offsets in the text. A mapping's children are its keys and values in turn."""

    event: Event
    start: int
    end: int
    is_flow: bool = False
    children: list[_Span] = field(default_factory=list)

    def entry(self, name: str) -> tuple[_Span, _Span] | None:
        pairs = zip(self.children[::2], self.children[1::2], strict=True)
        return next(((key, value) for key, value in pairs if key.event.text == name), None)


def value_at(text: str, path: Sequence[str]) -> Any:
    """Return the plain value that a file has at `path`, or None."""
    root = yaml_root(text.encode())
    return _lookup(root and nodes.plain(root), path)


def with_edits(text: str, file: str, edits: Iterable[Edit]) -> str:
    """Make each edit in the text of `file`. A list gains the items that it lacks. Raises Refused."""
    for edit in edits:
        present = value_at(text, edit.path)
        value = edit.value
        if value in ({}, []) and present is not None:
            continue
        if value == []:
            value = None  # a line can be added below a bare key, and not below `[]`
        if isinstance(value, list) and isinstance(present, list):
            value = [*present, *(item for item in value if item not in present)]
        text = with_value(text, file, replace(edit, value=value))
    return text


def with_value(text: str, file: str, edit: Edit) -> str:
    """Return the text of `file` with the edit's value at its path. A list that only grows keeps its lines. Raises Refused."""
    before = value_at(text, ()) or {}
    owner = _lookup(before, edit.path[:-1])
    if isinstance(owner, dict) and (edit.path[-1], edit.value) in owner.items():
        return text
    if not all(isinstance(_lookup(before, edit.path[:depth]), dict | None) for depth in range(len(edit.path))):
        raise _uneditable(file, edit, "a key above it isn't written as a mapping")
    after = _assigned(before, edit.path, edit.value)
    source = nodes.SourceText(file, text)
    root = scan(source, partial(_read_spans, source))
    edited = _edit(text, root, edit, before, after)
    if value_at(edited, ()) != _without_tags(after):
        raise _uneditable(file, edit, "an anchor, a tag or the layout there would change its meaning")
    return edited


def _uneditable(file: str, edit: Edit, cause: str) -> Refused:
    key = ".".join(edit.path)
    hint = f"set it to `{inline(edit.value)}` there by hand, commit that, and run `stackd launch` again"
    return Refused("launch.conflict", f"cannot set {key} in {file}: {cause}", hint=hint)


def _edit(text: str, root: _Span | None, edit: Edit, before: object, after: object) -> str:
    if root is None or root.event.kind is not Kind.MAPPING:
        return with_lines(text, _block(after, edit.comment))
    parent = root
    for depth, name in enumerate(edit.path, 1):
        wanted = _lookup(after, edit.path[:depth])
        entry = parent.entry(name)
        if entry is None:
            return _append(text, parent, {name: wanted}, edit.comment)
        key, span = entry
        if depth == len(edit.path) or span.event.kind is not Kind.MAPPING or not span.children:
            break
        parent = span
    old = _lookup(before, edit.path[:depth])
    if span.event.kind is Kind.SEQUENCE and old and isinstance(wanted, list) and wanted[: len(old)] == old:
        return _append(text, span, wanted[len(old) :], edit.comment)
    if span.event.tag:
        return text  # what the user has reset or overridden stays so
    start = text.find(":", key.end) + 1
    if parent.is_flow or not _has_lines(wanted):
        return f"{text[:start]} {inline(wanted)}{text[span.end :]}"
    return _insert_lines(text[:start] + text[span.end :], start, key.event.column + 2, _block(wanted, edit.comment))


def _append(text: str, collection: _Span, added: object, comment: str) -> str:
    """Add entries to a mapping, or items to a list, in the style and at the indentation of the others."""
    if not collection.is_flow:
        first = collection.children[0].start
        line = text[text.rfind("\n", 0, first) + 1 :]
        return _insert_lines(text, collection.end, len(line) - len(line.lstrip(" ")), _block(added, comment))
    written = inline(added)[1:-1]
    if not collection.children:
        return text[: collection.end - 1] + written + text[collection.end - 1 :]
    end = collection.children[-1].end
    return f"{text[:end]}, {written}{text[end:]}"


def _insert_lines(text: str, offset: int, indent: int, lines: list[str]) -> str:
    """Insert lines below the one that has `offset`."""
    cut = text.find("\n", offset) + 1 or len(text)
    return with_lines(text[:cut], (" " * indent + line for line in lines)) + text[cut:]


def _read_spans(source: nodes.SourceText, events: Iterable[Event]) -> _Span | None:
    text = source.text
    root = None
    unfinished: list[_Span] = []
    for event in events:
        if event.kind is Kind.DOCUMENT:
            continue
        start = source.offset(event.line) + event.column
        end = source.offset(event.end_line) + event.end_column
        if event.kind is Kind.END:
            span = unfinished.pop()
            span.is_flow = end > start  # only a bracket has a length
            span.end = end if span.is_flow else span.children[-1].end
            continue
        span = _Span(event, start, len(text[:end].rstrip()))
        if not unfinished:
            root = span
        else:
            siblings = unfinished[-1].children
            if event.kind is Kind.SCALAR and start == end and len(siblings) % 2:  # a missing value has no sure position
                span.end = text.find(":", siblings[-1].end) + 1
            siblings.append(span)
        if event.kind in (Kind.MAPPING, Kind.SEQUENCE):
            unfinished.append(span)
    return root


def _lookup(data: Any, path: Sequence[str]) -> Any:
    for name in path:
        if not isinstance(data, dict):
            return None
        data = data.get(name)
    return data


def _assigned(data: Any, path: Sequence[str], value: object) -> object:
    if not path:
        return value
    entries = dict(data or {})
    entries[path[0]] = _assigned(entries.get(path[0]), path[1:], value)
    return entries


def _without_tags(data: object) -> object:
    if isinstance(data, Override):
        return data.value
    if not isinstance(data, dict):
        return data
    return {key: _without_tags(value) for key, value in data.items() if value is not Tag.RESET}


def _has_lines(value: object) -> bool:
    return isinstance(value, dict | list) and bool(value)


def _block(value: Any, comment: str) -> list[str]:
    """Write a mapping or a list in block style. The comment goes beside the value, or above one with several entries."""
    suffix = f"  # {comment}" if comment else ""
    if isinstance(value, list):
        return [f"- {inline(item)}{suffix}" for item in value]
    lines = []
    for name, item in value.items():
        key = f"{scalar_text(name)}:"
        if item is None:
            lines.append(key + suffix)
        elif not _has_lines(item):
            lines.append(f"{key} {inline(item)}{suffix}")
        elif len(item) > 1:
            lines += [key + suffix, *(f"  {line}" for line in _block(item, ""))]
        else:
            lines += [key, *(f"  {line}" for line in _block(item, comment))]
    return lines


def inline(value: object) -> str:
    """Write a value as YAML on one line."""
    if isinstance(value, Tag):
        return value.value
    if isinstance(value, Override):
        return f"!override {inline(value.value)}"
    if isinstance(value, list | tuple):
        return f"[{', '.join(map(inline, value))}]"
    if isinstance(value, dict):
        return "{" + ", ".join(f"{inline(key)}: {inline(item)}" for key, item in value.items()) + "}"
    if isinstance(value, str) and re.search("[,?]", value):
        return quoted_text(value)
    return scalar_text(value)


def with_lines(text: str, lines: Iterable[str]) -> str:
    """Append lines to a file's text, with the line ends that it has."""
    end = "\r\n" if "\r\n" in text else "\n"
    if text and not text.endswith("\n"):
        text += end
    return text + "".join(line + end for line in lines)
