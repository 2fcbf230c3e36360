"""Formats entries as a cluster file, and compares them for plans."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple
from urllib.parse import quote

from stackd.base.time import DAY
from stackd.spec.cluster_file.columns import FILE_KINDS, Key, Kind
from stackd.spec.cluster_file.keys import SECTIONS, SETTINGS, Entries, entries_in, key_of
from stackd.spec.syntax.durations import duration_text
from stackd.spec.yaml.writer import yaml_text

SECRETS_FOLDER = "cluster-secrets"
HIDDEN = "(hidden)"


class Difference(NamedTuple):
    """A changed `key` of an entry, or "" if the entry is one value. The contents of files are hidden."""

    key: str
    before: str
    after: str


def write_cluster_file(entries: Entries) -> tuple[str, dict[str, bytes]]:
    """Return the text of a cluster file without default values, and the plaintext of the files that it names."""
    contents: dict[str, bytes] = {}

    def keep(path: str, data: bytes) -> str:
        contents[name := f"{SECRETS_FOLDER}/{quote(path, safe='')}.enc"] = data
        return f"./{name}"

    listed = {
        path: _plain(key_of(path), value, path, keep)
        for path, value in sorted(entries.items())
        if key_of(path) not in SETTINGS.keys or value != key_of(path).default
    }
    sections = {one.name: entries_in(listed, one) for one in (SETTINGS, *SECTIONS.values())}
    return "\n".join(yaml_text({name: found}) for name, found in sections.items() if found), contents


def differences(path: str, before: Any, after: Any) -> Iterator[Difference]:
    """Yield the keys in which two values of an entry differ. None stands for an absent entry."""
    key = key_of(path)
    old, new = (key.default if value is None else value for value in (before, after))
    for one, was, will in [(one, old[one.name], new[one.name]) for one in key.keys] or [(key, old, new)]:
        if was != will:
            yield Difference("" if one is key else one.name, _shown(one, was), _shown(one, will))


def _shown(key: Key, value: Any) -> str:
    plain = "(none)" if value in (None, "", b"") else _plain(key, value, "", lambda _path, _data: HIDDEN)
    return plain if isinstance(plain, str) and plain.isprintable() else json.dumps(plain)


def _plain(key: Key, value: Any, path: str, keep: Callable[[str, bytes], str]) -> Any:
    def convert(item: Any) -> Any:
        match key.kind:
            case Kind.GROUP:
                listed = (one for one in key.keys if one.required or item[one.name] != one.default)
                return {one.name: _plain(one, item[one.name], f"{path}.{one.name}", keep) for one in listed}
            case Kind.SWITCH:
                return key.choices[item]
            case Kind.DURATION:
                return duration_text(item) if item % DAY else f"{item // DAY}d"
            case Kind.SIZE:
                units = (("g", 1 << 30), ("m", 1 << 20), ("k", 1 << 10))
                return next((f"{item // size}{unit}" for unit, size in units if not item % size), item)
            case Kind.PAIRS:
                return dict(item)
            case Kind.PORTS:
                return item if ":" in item else bool(item)
            case _:
                return keep(path, item) if key.kind in FILE_KINDS else item

    return [convert(item) for item in value] if key.many else convert(value)
