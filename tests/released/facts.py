"""Facts: named properties of a release's public interface, such as `stackd apply --timeout: duration`.

A release's interface is a list of facts with unique names. The next release may add facts, but must keep the recorded ones
unchanged. The exception is a list of required items (`... requires: NAME`), which may shrink.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping

Fact = tuple[str, str]

REQUIRES = " requires"
"""Suffix of the name of a fact that lists required arguments or fields."""


def collect_facts(facts: Iterable[Fact]) -> dict[str, str]:
    """Return the facts as a dict by name. Raises ValueError if a name has two different values."""
    found: dict[str, str] = {}
    for name, value in facts:
        if found.setdefault(name, value) != value:
            raise ValueError(f"fact {name} has conflicting values: {found[name]!r} and {value!r}")
    return found


def format_facts(facts: Mapping[str, str]) -> str:
    """Format the facts one per line, in natural sort order (2 before 10)."""
    return "".join(f"{name}: {facts[name]}".rstrip() + "\n" for name in sorted(facts, key=_by_number))


def parse_facts(text: str) -> dict[str, str]:
    """Parse facts in the format of `format_facts`."""
    return {name: value.strip() for name, _, value in (f"{line} ".partition(": ") for line in text.splitlines())}


def incompatibilities(before: Mapping[str, str], now: Mapping[str, str]) -> Iterator[str]:
    """Yield a message for each recorded fact that was removed or changed incompatibly."""
    for name, value in before.items():
        present = now.get(name)
        if present is None:
            yield f"{name} is gone; it was: {value}" if value else f"{name} is gone"
        elif name.endswith(REQUIRES):
            if more := [one for one in present.split() if one not in value.split()]:
                yield f"{name} new items: {' '.join(more)}"
        elif present != value:
            yield f"{name} was {value!r} and is {present!r}"


def _by_number(name: str) -> list[str | int]:
    return [int(part) if part.isdigit() else part for part in re.split(r"(\d+)", name)]
