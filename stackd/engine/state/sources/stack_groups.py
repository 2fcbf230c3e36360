"""The rule for the stacks that are promoted, reverted and freed together (design/releases). No I/O.

The stacks that one push changes form a group. While they wait, a later push that changes one of them joins it. `groups` maps
stacks to the names of their groups, in which "" means none. The setting `revert_group` divides these groups further.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping

from stackd.base.records import Record
from stackd.spec.defaults import ALL_STACKS, ALONE


class RevertGroups(Record):
    """The division that the users of a deployment have asked for.

    - `chosen`: each stack whose `revert_group` isn't `all`, with that value.
    - `moves`: the sets of stacks that go together anyway, because something moves between them.
    """

    chosen: tuple[tuple[str, str], ...]
    moves: tuple[tuple[str, ...], ...] = ()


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


def divide_groups(groups: Mapping[str, str], division: RevertGroups | None) -> tuple[tuple[str, ...], ...]:
    """Return the stacks of `groups` that go together, once each group is divided by the `revert_group` of its stacks."""
    if division is None:
        return split_by_group(groups, groups)
    chosen = dict(division.chosen)
    divided = {}
    for stack, group in groups.items():
        name = chosen.get(stack, ALL_STACKS)
        divided[stack] = stack if name == ALONE else f"{group}/{name}"
    for stacks in division.moves:
        divided |= dict.fromkeys(linked_stacks(divided, stacks), f"/{stacks[0]}")
    return split_by_group(divided, groups)
