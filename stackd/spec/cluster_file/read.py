"""Reads a cluster file and the files that it names. Nothing is decrypted here."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, assert_never

from stackd.base.errors import Position, Problem, SpecErrors, StackdError
from stackd.base.records import pairs
from stackd.spec.cluster_file.columns import Key, Kind
from stackd.spec.cluster_file.keys import CLUSTER_FILE, SECTIONS, SETTINGS, Entries, key_of
from stackd.spec.diagnostics.problems import Problems
from stackd.spec.env.encrypted import is_encrypted, split_key
from stackd.spec.files import Files, path_inside
from stackd.spec.load import parse
from stackd.spec.syntax import shorthand
from stackd.spec.yaml.value import Keys, Value

ENTRY_NAME = re.compile(r"[A-Za-z0-9\[][A-Za-z0-9_.:@\[\]-]{0,252}")
_DAYS = re.compile(r"([0-9]{1,5})d")
_PORTS = re.compile(r"[0-9]{1,5}:[0-9]{1,5}")
NEEDS = {
    "users": {"hosts": "stacks", "allow": "stacks", "decrypt": "stacks", "exec": "stacks", "claims": "issuer"},
    "backup": {"schedule": "to"},
    "acme": {one.name: "email" for one in SETTINGS["acme"].keys} | {"dns_secret": "dns"},
}
"""The keys of each group that would have no effect without another."""


@dataclass(frozen=True, slots=True)
class Encrypted:
    """An encrypted file, or its value `key`, which the cluster file names at `position`."""

    path: str
    key: str
    data: bytes
    is_text: bool
    position: Position


@dataclass(frozen=True, slots=True)
class ClusterFile:
    """A cluster file whose `entries` have `Encrypted` in place of secrets. `files` has all that was read, by path."""

    entries: Entries
    positions: Mapping[str, Position]
    files: Mapping[str, bytes] = field(repr=False)

    def opened(self, decrypt: Callable[[Encrypted], bytes]) -> Entries:
        """Return the entries with their secrets. Raises SpecErrors with all errors of `decrypt`."""
        problems: list[Problem] = []

        def open_value(value: Any) -> Any:
            if isinstance(value, Mapping):
                return {name: open_value(inner) for name, inner in value.items()}
            if not isinstance(value, Encrypted):
                return value
            try:
                return decrypt(value).rstrip(b"\r\n" if value.is_text else b"")
            except StackdError as error:
                problems.append(Problem(error.code, f"{value.path}: {error.message}", value.position, error.hint))

        entries: Entries = open_value(self.entries)
        if problems:
            raise SpecErrors(problems)
        return entries


def read_cluster_file(files: Files) -> ClusterFile:
    """Read the cluster file in a directory. Raises SpecErrors, also if it is missing or declares nothing."""
    reader, problems = _Reader(files), Problems()
    hint = "write it with `stackd cluster export DIR`, or run `stackd source update NAME --no-manage-cluster`"
    try:
        text = reader.load(CLUSTER_FILE)
    except StackdError as error:
        raise SpecErrors([Problem("cluster.file.missing", error.message, Position(CLUSTER_FILE), hint)]) from error
    sections = Value(parse(text, CLUSTER_FILE, problems), "", problems).fields(Keys(frozenset(SECTIONS)))
    values = [value for name in SECTIONS if name in sections for value in _entries(sections[name])]
    entries = {value.path: reader.read(key_of(value.path), value) for value in values}
    problems.raise_errors()
    if not entries:
        raise SpecErrors([Problem("cluster.file.missing", "the cluster file declares nothing", Position(CLUSTER_FILE), hint)])
    return ClusterFile(entries, {value.path: (value.key or value.node).position() for value in values}, reader.loaded)


def _entries(section: Value) -> list[Value]:
    if section.path == SETTINGS.name:
        return list(_fields(SETTINGS, section).values())
    found = section.entries()
    for name, value in found.items():
        if not ENTRY_NAME.fullmatch(name):
            value.key_error("spec.value.form", f"invalid name under {section.path}", "use letters, digits, - _ and .")
    return list(found.values())


def _fields(group: Key, value: Value) -> dict[str, Value]:
    fields = value.fields(Keys(frozenset(one.name for one in group.keys)))
    given = {one.name: fields[one.name] for one in group.keys if one.name in fields}
    needed = {one.name for one in group.keys if one.required}
    needed |= {other for name, other in NEEDS.get(group.name, {}).items() if name in given}
    for name in sorted(needed - given.keys()) if value.is_mapping() else ():
        value.key_error("spec.value.form", f'{value.path} needs the key "{name}"')
    return given


class _Reader:
    def __init__(self, files: Files) -> None:
        self._files = files
        self.loaded: dict[str, bytes] = {}

    def load(self, path: str) -> bytes:
        if (path := path_inside(path)) not in self.loaded:
            self.loaded[path] = self._files.read(path)
        return self.loaded[path]

    def read(self, key: Key, value: Value) -> Any:
        return tuple(self._read_one(key, item) for item in value.items()) if key.many else self._read_one(key, value)

    def _read_one(self, key: Key, value: Value) -> Any:
        match key.kind:
            case Kind.TEXT:
                return value.filled_text() and value.choice(key.choices, of_form=True) if key.choices else value.text()
            case Kind.SWITCH:
                return (value.filled_text() and value.choice(key.choices, of_form=True)) == key.choices[1]
            case Kind.INTEGER:
                return value.integer()
            case Kind.BOOLEAN:
                return value.boolean()
            case Kind.DURATION:
                return value.checked(_duration, value.scalar_text() or "", 0)
            case Kind.SIZE:
                return value.checked(shorthand.byte_size, value.scalar_text() or "", 0)
            case Kind.PAIRS:
                return pairs({name: _written(item) for name, item in value.entries().items()})
            case Kind.PORTS:
                return value.text() if value.is_text() and _PORTS.fullmatch(value.text()) else "on" if value.boolean() else ""
            case Kind.GROUP:
                given = _fields(key, value)
                return {one.name: self.read(one, given[one.name]) if one.name in given else one.default for one in key.keys}
            case Kind.FILE | Kind.SECRET | Kind.PASSWORD:
                return value.parsed(lambda text: self._content(key.kind, text, value.position()), None)
            case other:
                assert_never(other)

    def _content(self, kind: Kind, reference: str, position: Position) -> Encrypted | bytes:
        path, key = split_key(reference)
        if is_encrypted(data := self.load(path)):
            return Encrypted(path_inside(path), key, data, kind is Kind.PASSWORD, position)
        if kind is not Kind.FILE or key:
            hint = f"run `stackd secret encrypt --recovery {path}`"
            raise StackdError("cluster.file.secret", f"{path} is not encrypted", hint=hint)
        return data


def _written(value: Value) -> str:
    """Return a scalar as it was written, so that the label 1.10 doesn't become 1.1."""
    text = value.scalar_text() or ""
    return text if value.is_text() or not text else getattr(value.node, "written", text)


def _duration(text: str) -> int:
    days = _DAYS.fullmatch(text)
    return shorthand.duration(f"{int(days[1]) * 24}h" if days else "0s" if text == "0" else text)
