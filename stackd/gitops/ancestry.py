"""Tells whether a later commit descends from a commit, and still has its changes. No I/O.

Loaded stacks are compared, not lines: two pipelines often change neighboring lines, which a textual merge calls a conflict.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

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


def keeps_changes(parent: SourceSnapshot, commit: SourceSnapshot, later: SourceSnapshot) -> bool:
    """Return True if every setting that `commit` has changed has the same value in `later`. If one of the two has errors, that
    can't be told.
    """
    if commit.problems or commit.broken or later.problems:
        return False
    return _keeps(*({stack.spec.name: stack.spec for stack in one.stacks} for one in (parent, commit, later)))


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
