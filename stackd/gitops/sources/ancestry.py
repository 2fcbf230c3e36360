"""Tells whether a later commit descends from a commit, and still has its changes. No I/O.

Loaded stacks are compared, not lines: two pipelines often change neighboring lines, which a textual merge calls a conflict.

The client can't compare, because CI jobs have shallow checkouts and lack the source's variables.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence, Set
from typing import NamedTuple

from msgspec import Struct, structs

from stackd.gitops.snapshot import SourceSnapshot

CommitGraph = Mapping[str, Sequence[str]]
"""The parents of recent commits, the first parent first."""


def descends_from(graph: CommitGraph, later: str, commit: str) -> bool:
    """Return True if `commit` is `later` or one of its ancestors in `graph`."""
    seen, pending = {later}, [later]
    while pending:
        new = set(graph.get(pending.pop(), ())) - seen
        seen |= new
        pending += new
    return commit in seen


class Inheritance(NamedTuple):
    """A descendant's part of a commit. `lost` are the stacks in which it lacks one of the commit's changes, or None if errors
    hide that. `removed` are those that the commit removed, and `untouched` those that are the same in both.
    """

    lost: frozenset[str] | None
    removed: frozenset[str] = frozenset()
    untouched: frozenset[str] = frozenset()

    def keeps(self, stacks: Set[str]) -> bool:
        """Return True if the descendant has the commit's version of `stacks`."""
        return self.lost is not None and self.lost.isdisjoint(stacks)


def differing_stacks(parent: SourceSnapshot, commit: SourceSnapshot) -> frozenset[str]:
    """Return the stacks that a commit has added, changed, broken or removed."""
    before, after = _definitions(parent), _definitions(commit)
    return frozenset(name for name in before | after if before.get(name) != after.get(name))


def inheritance_of(parent: SourceSnapshot, commit: SourceSnapshot, later: SourceSnapshot) -> Inheritance:
    """Find the stacks in which a setting that `commit` has changed has another value in `later`. A stack that equals its
    parent's may have changed earlier in the same push, so any difference in it counts.
    """
    if commit.problems or later.problems:
        return Inheritance(None)
    before, after, last = map(_definitions, (parent, commit, later))
    lost = {one.name for one in commit.broken}
    for name in before | after:
        old, new = before.get(name), after.get(name)
        if new != last.get(name) and (old == new or not _keeps(old, new, last.get(name))):
            lost.add(name)
    untouched = frozenset(name for name in before | after if after.get(name) == last.get(name))
    return Inheritance(frozenset(lost), frozenset(before.keys() - after.keys()), untouched)


def _definitions(snapshot: SourceSnapshot) -> dict[str, object]:
    return {
        **{one.spec.name: one.spec for one in snapshot.stacks},
        **{one.name: one.digest + one.problem.message for one in snapshot.broken},
    }


def _keeps(before: object, after: object, later: object) -> bool:
    if after in (before, later):
        return True
    old, new, last = map(_parts, (before, after, later))
    if new is None or last is None or old == new:  # a single value, or the order of a list
        return False
    old = old or {}
    return all(_keeps(old.get(key), new.get(key), last.get(key)) for key in old | new)


def _parts(value: object) -> dict[str, object] | None:
    """Return the parts of a value that can change independently, or None if it has none."""
    match value:
        case Struct():
            return structs.asdict(value)
        case dict():
            return value
        case tuple():
            return {getattr(item, "name", "") or repr(item): item for item in value}
        case _:
            return None
