"""Splits the change of a list or a map into the entries that are added, changed or removed. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from difflib import SequenceMatcher
from itertools import zip_longest
from typing import Any, NamedTuple

import msgspec

from stackd.spec.diff.changes import as_text, declared_field, format_change, format_item, format_value, leaf_key

UNSET = "(unset)"
NOTHING = "(nothing)"
ABSENT = (UNSET, NOTHING)
"""The texts that stand for a key that a map lacks, and for an item that a list lacks."""

MAX_ALIGNED_ITEMS = 500
"""Length up to which two ordered lists are aligned, which takes quadratic time. Longer ones are compared by index."""

_COMMAND_LINES = frozenset({"command", "entrypoint", "test"})
_DIGEST_DIGITS = 8


class EntryChange(NamedTuple):
    """A changed entry. `path` leads to it from the field, and is empty for the field itself and for the items of an unordered
    list. `item` names such an item without any value that may be secret.
    """

    path: tuple[str, ...]
    before: str
    after: str
    item: str = ""


def entry_changes(field: str, before: str, after: str) -> list[EntryChange]:
    """Split one result of `changed_fields` into at least one entry, with values as a stack file has them."""
    name, is_text = declared_field(field)
    whole = [EntryChange((), *format_change(field, before, after))]
    if is_text or field == "canary" or not (before or after).startswith(("[", "{")):
        return whole
    old = msgspec.json.decode(before or "null")
    new = msgspec.json.decode(after or "null")
    if name == "env":
        return list(_variable_changes(old, new)) or [EntryChange((), "(one order)", "(another order)")]
    return list(data_changes(name, old, new)) or whole


def summarize_entries(field: str, before: str, after: str) -> tuple[str, ...]:
    """Say what happens to each entry of a field without its values, as in "SMTP_HOST removed". A single value has none."""
    found = []
    for entry in entry_changes(field, before, after):
        name = ".".join(entry.path) or entry.item
        if entry.path and name.isdecimal():
            name = f"item {name}"
        if name:
            found.append(f"{name} {_action(entry)}")
    return tuple(found)


def data_changes(name: str, old: Any, new: Any, path: tuple[str, ...] = ()) -> Iterator[EntryChange]:
    """Yield the differences between two JSON values of the field `name`. None stands for an absent value."""
    if old == new:
        return
    if isinstance(old, dict | None) and isinstance(new, dict | None):
        yield from _map_changes(old, new, path)
    elif not (isinstance(old, list | None) and isinstance(new, list | None)):
        yield EntryChange(path, _format(name, old), _format(name, new))
    elif name in _COMMAND_LINES:
        yield from _sequence_changes(old or [], new or [], path)
    else:
        yield from list(_set_changes(old or [], new or [], path)) or _sequence_changes(old or [], new or [], path)


def _action(entry: EntryChange) -> str:
    if entry.before in ABSENT:
        return "added"
    return "removed" if entry.after in ABSENT else "changed"


def _variable_changes(before: Sequence[str], after: Sequence[str]) -> Iterator[EntryChange]:
    old = dict(map(_variable, before))
    new = dict(map(_variable, after))
    for name in sorted({item.partition("=")[0] for item in set(before) ^ set(after)}):
        yield EntryChange((name,), old.get(name, UNSET), new.get(name, UNSET))


def _variable(item: str) -> tuple[str, str]:
    name, sign, value = item.partition("=")
    if not sign:
        return name, "(no value)"
    return name, value or '""'


def _map_changes(old: Mapping[str, Any] | None, new: Mapping[str, Any] | None, path: tuple[str, ...]) -> Iterator[EntryChange]:
    if old is None or new is None:  # the empty fields of a new or removed record were never written
        old = _written(old or {})
        new = _written(new or {})
    for key in {**old, **new}:
        yield from data_changes(key, old.get(key), new.get(key), (*path, leaf_key(key)))


def _written(record: Mapping[str, Any]) -> dict[str, Any]:
    return {key: value for key, value in record.items() if value}


def _set_changes(before: Sequence[Any], after: Sequence[Any], path: tuple[str, ...]) -> Iterator[EntryChange]:
    old = _by_name(before)
    new = _by_name(after)
    for key in old | new:
        name, _ = key
        if key not in new:
            yield EntryChange(path, _describe(old[key]), NOTHING, name)
        elif key not in old:
            yield EntryChange(path, NOTHING, _describe(new[key]), name)
        else:
            yield from data_changes("", old[key], new[key], (*path, name))


def _by_name(items: Sequence[Any]) -> dict[tuple[str, int], Any]:
    """Key a list's items by their names, and number those that share one."""
    seen: Counter[str] = Counter()
    found = {}
    for item in items:
        name = _name_of(item)
        seen[name] += 1
        found[name, seen[name]] = item
    return found


def _name_of(item: Any) -> str:
    """Return what identifies an item while its other settings change, such as the target of a mount."""
    if not isinstance(item, dict) or "published" in item:
        return format_item(item)
    if "host" in item:
        return f"{item['host']}{item.get('path', '')}".removesuffix("/")
    names = (item.get(key) for key in ("variable", "target", "network", "service", "name", "kind", "path"))
    return str(next(filter(None, names), "item"))


def _sequence_changes(before: Sequence[Any], after: Sequence[Any], path: tuple[str, ...]) -> Iterator[EntryChange]:
    old = [_describe(item) for item in before]
    new = [_describe(item) for item in after]
    blocks = [(0, len(old), 0, len(new))]
    if max(len(old), len(new)) <= MAX_ALIGNED_ITEMS:
        blocks = [block[1:] for block in SequenceMatcher(a=old, b=new).get_opcodes()]
    for old_start, old_end, new_start, new_end in blocks:
        for offset, (was, will) in enumerate(zip_longest(old[old_start:old_end], new[new_start:new_end])):
            if was != will:
                start = old_start if will is None else new_start
                yield EntryChange((*path, str(start + offset)), was or NOTHING, will or NOTHING)


def _describe(item: Any) -> str:
    text = format_item(item)
    if isinstance(item, dict) and text.startswith("{"):
        return " ".join(f"{leaf_key(key)}={_format(key, value)}" for key, value in _written(item).items())
    return text or '""'


def _format(name: str, value: Any) -> str:
    text = format_value(name, as_text(value))
    return text[:_DIGEST_DIGITS] if name in ("digest", "content") else text
