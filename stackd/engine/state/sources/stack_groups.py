"""The rule for the stacks that are promoted, reverted and freed together (design/releases). No I/O.

The stacks that one push changes form a group. While they wait, a later push that changes one of them joins it. `groups` maps
stacks to the names of their groups, in which "" means none.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping


def linked_stacks(groups: Mapping[str, str], stacks: Iterable[str]) -> set[str]:
    """Return `stacks` and all that share a group with any of them."""
    given = set(stacks)
    names = {groups[stack] for stack in given if groups.get(stack)}
    return given | {stack for stack, name in groups.items() if name in names}


def split_by_group(groups: Mapping[str, str], stacks: Iterable[str]) -> tuple[tuple[str, ...], ...]:
    """Divide `stacks` into those that go together."""
    found: defaultdict[str, list[str]] = defaultdict(list)
    for stack in sorted(stacks):
        found[groups.get(stack) or stack].append(stack)
    return tuple(map(tuple, found.values()))


def groups_after_push(groups: Mapping[str, str], changed: Iterable[str], commit: str) -> dict[str, str]:
    """Return the `groups` of the waiting stacks, and that of the stacks which `commit` has `changed`."""
    return {**groups, **dict.fromkeys(linked_stacks(groups, changed), commit)}
