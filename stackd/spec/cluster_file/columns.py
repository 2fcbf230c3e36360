"""The columns of the table of the cluster file's keys, and the kinds of their values."""

from __future__ import annotations

import enum
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any


class Kind(enum.Enum):
    TEXT = enum.auto()
    INTEGER = enum.auto()
    BOOLEAN = enum.auto()
    DURATION = enum.auto()
    SIZE = enum.auto()
    PAIRS = enum.auto()
    GROUP = enum.auto()
    SWITCH = enum.auto()
    """One of two `choices`, which stand for False and True."""
    PORTS = enum.auto()
    """A boolean or HTTP:HTTPS. The value is that of the entry label."""
    FILE = enum.auto()
    SECRET = enum.auto()
    """A file that must be encrypted."""
    PASSWORD = enum.auto()
    """A secret that is text, without its last line break."""


FILE_KINDS = (Kind.FILE, Kind.SECRET, Kind.PASSWORD)
_EMPTY: Mapping[Kind, object] = {
    **dict.fromkeys((Kind.TEXT, Kind.PORTS), ""),
    **dict.fromkeys((Kind.INTEGER, Kind.DURATION, Kind.SIZE), 0),
    **dict.fromkeys((Kind.BOOLEAN, Kind.SWITCH), False),
    **dict.fromkeys(FILE_KINDS, b""),
    Kind.PAIRS: (),
}


@dataclass(frozen=True, slots=True)
class Key:
    """A key of the cluster file.

    - `option`, `metavar`: the command-line option that sets the same. It shares `help`.
    - `field`: the attribute of the record or request that has the value, if it isn't called `name`.
    - `many`: the value is a list.
    - `unset`: the value of an omitted key, if it isn't empty.
    """

    name: str
    kind: Kind
    help: str
    option: str = ""
    metavar: str | None = None
    field: str = ""
    many: bool = False
    required: bool = False
    choices: tuple[str, ...] = ()
    keys: tuple[Key, ...] = ()
    unset: object = ...

    @property
    def default(self) -> Any:
        if self.unset is not ...:
            return self.unset
        if self.many:
            return ()
        return {one.name: one.default for one in self.keys} if self.kind is Kind.GROUP else _EMPTY[self.kind]

    def __getitem__(self, name: str) -> Key:
        return {one.name: one for one in self.keys}[name]
