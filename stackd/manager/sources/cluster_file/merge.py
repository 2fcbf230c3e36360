"""Merges a commit's cluster file with what commands have changed since the last one. No I/O.

The unit is a part of an entry: a key, a label, or an item of a list. The later decision about it wins, so a part gets the
file's value only if the commit changes it. Values may be secret, so the last file is known only by keyed digests.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from stackd.base.digest_encoding import encode_for_digest
from stackd.base.records import Pairs, pairs
from stackd.engine.state.model.cluster_file import DeclaredEntry
from stackd.spec.cluster_file.columns import FILE_KINDS, Key, Kind
from stackd.spec.cluster_file.keys import CONFIGS, REGISTRIES, SECRETS, SETTINGS, key_of

_DIGEST_LENGTH = 16

_CONTENT_SECTIONS = (SECRETS, CONFIGS, REGISTRIES)
"""The sections in which new content creates a removed entry again, as after a leak. Other removed entries stay removed."""


class EntryMerger:
    """Compares and merges the values of entries. `keyed_hash` must be the same on every manager."""

    def __init__(self, keyed_hash: Callable[[bytes], str]) -> None:
        self._keyed_hash = keyed_hash

    def record(self, path: str, written: Any, declared: Any) -> DeclaredEntry:
        """Return the digests of an entry. `written` is its decrypted value, and `declared` is that as the engine stores it."""
        keys = {key.name: value for key, value in _by_key(path, written) if value != key.default}
        return DeclaredEntry(path=path, written=pairs(self._digests(keys)), parts=self._part_digests(path, declared))

    def agrees(self, entry: DeclaredEntry, present: Any) -> bool:
        """Return True if `present` is the value that the entry declares. None stands for an absent entry."""
        return present is not None and self._part_digests(entry.path, present) == entry.parts

    def merge(self, last: DeclaredEntry, new: DeclaredEntry, declared: Any, present: Any) -> Any:
        """Return the `present` value with the changes from `last` to `new`, which declares `declared`."""
        group, edited = key_of(new.path), {name for name, _ in {*last.written} ^ {*new.written}}
        if present is None:
            has_new_content = any(key.kind in FILE_KINDS and key.name in edited for key in group.keys)
            return declared if has_new_content and group in _CONTENT_SECTIONS else None
        by_commit = {name for name, _ in {*last.parts} ^ {*new.parts}}
        by_hand = {name for name, _ in {*last.parts} ^ {*self._part_digests(new.path, present)}}
        merged = {
            # A key that wasn't edited can change too, if a source inherits it. That doesn't outrank a command.
            key.name: self._merge_key(key, theirs, ours, by_commit if key.name in edited else by_commit - by_hand)
            for (key, theirs), (_, ours) in zip(_by_key(new.path, declared), _by_key(new.path, present), strict=True)
        }
        return merged if group.keys else merged[group.name]

    def _merge_key(self, key: Key, declared: Any, present: Any, changed: set[str]) -> Any:
        if not any(name.partition("/")[0] == key.name for name in changed):
            return present
        if not _has_items(key) or key.name in changed or None in (declared, present):
            return declared
        kept = (item for name, item in self._items(key, present).items() if name not in changed)
        added = (item for name, item in self._items(key, declared).items() if name in changed)
        return tuple(sorted((*kept, *added)))

    def _part_digests(self, path: str, value: Any) -> Pairs:
        """Return a digest of each part. Defaults are omitted, so that a release can add keys."""
        parts: dict[str, Any] = {}
        for key, one in _by_key(path, value):
            if _has_items(key) and one is not None:
                parts |= self._items(key, one)
                one = ()  # an empty list may differ from none
            if one != key.default:
                parts[key.name] = one
        return pairs(self._digests(parts))

    def _items(self, key: Key, value: Any) -> dict[str, Any]:
        return {f"{key.name}/{self._digest(item[0] if key.kind is Kind.PAIRS else item)}": item for item in value}

    def _digests(self, values: Mapping[str, Any]) -> dict[str, str]:
        return {name: self._digest(value) for name, value in values.items()}

    def _digest(self, value: Any) -> str:
        return self._keyed_hash(b"cluster file" + encode_for_digest(value))[-_DIGEST_LENGTH:]


def _by_key(path: str, value: Any) -> list[tuple[Key, Any]]:
    group = key_of(path)
    return [(key, value[key.name]) for key in group.keys] or [(group, value)]


def _has_items(key: Key) -> bool:
    """Return True if the items of a value are independent. Address pools are used in order, so they form one value."""
    return key.kind is Kind.PAIRS or (key.many and key.kind is Kind.TEXT and key != SETTINGS["addresses"]["pools"])
