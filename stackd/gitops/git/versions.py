"""Versions, in the order of Semantic Versioning 2.0.0, and the conditions of a range. No I/O.

The library semver is not used, because it refuses tags such as `2024.01.05` and `1.2.3.4`.
"""

from __future__ import annotations

import re
from typing import NamedTuple

MAX_NUMBERS = 4

_VERSION = re.compile(
    rf"v?(?P<numbers>[0-9]{{1,20}}(\.[0-9]{{1,20}}){{0,{MAX_NUMBERS - 1}}})"
    r"(-(?P<prerelease>[0-9A-Za-z.-]{1,100}))?(\+[0-9A-Za-z.-]{1,100})?"
)
OPERATORS = re.compile(r">=|<=|!=|[<>=^~]")

Rank = tuple[tuple[int, ...], bool, tuple[tuple[bool, int, str], ...]]


class Version(NamedTuple):
    """The `numbers` of a version as they were written, and its part after a hyphen. Build metadata doesn't count."""

    numbers: tuple[int, ...]
    prerelease: str = ""

    @property
    def padded(self) -> tuple[int, ...]:
        return self.numbers + (0,) * (MAX_NUMBERS - len(self.numbers))

    @property
    def rank(self) -> Rank:
        """Return the key by which versions are ordered."""
        return self.padded, not self.prerelease, tuple(map(_rank_identifier, self.prerelease.split(".")))


class Condition(NamedTuple):
    """One part of a range, such as `>=1.2`."""

    operator: str
    bound: Version

    def allows(self, version: Version) -> bool:
        order = self._compare(version)
        if self.operator in ("^", "~"):
            fixed = self._count_fixed_numbers()
            return order >= 0 and version.padded[:fixed] == self.bound.padded[:fixed]
        return order in {"<": (-1,), "<=": (-1, 0), "=": (0,), "!=": (-1, 1), ">=": (0, 1), ">": (1,)}[self.operator]

    def _compare(self, version: Version) -> int:
        """Return -1, 0 or 1. Only what the bound spells out is compared, so 2.0.0-rc.1 isn't `<2`, and 1.2.9 is `<=1.2`."""
        if self.bound.prerelease:
            return (version.rank > self.bound.rank) - (version.rank < self.bound.rank)
        numbers = version.padded[: len(self.bound.numbers)]
        return (numbers > self.bound.numbers) - (numbers < self.bound.numbers)

    def _count_fixed_numbers(self) -> int:
        numbers = self.bound.numbers
        if self.operator == "~":
            return min(2, len(numbers))
        return next((count for count, number in enumerate(numbers, 1) if number), len(numbers))


def parse_version(text: str) -> Version | None:
    if (found := _VERSION.fullmatch(text)) is None:
        return None
    return Version(tuple(map(int, found["numbers"].split("."))), found["prerelease"] or "")


def parse_condition(text: str) -> Condition | None:
    operator = OPERATORS.match(text)
    if operator is None or (bound := parse_version(text[operator.end() :])) is None:
        return None
    return Condition(operator[0], bound)


def _rank_identifier(identifier: str) -> tuple[bool, int, str]:
    if identifier.isdigit():
        return False, int(identifier), ""
    return True, 0, identifier
