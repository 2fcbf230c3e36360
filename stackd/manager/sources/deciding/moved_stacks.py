"""Finds the stacks that a commit has moved to another source of the same repository, so that they aren't removed."""

from __future__ import annotations

from collections.abc import Set

from stackd.engine.state.values import SourceKind
from stackd.engine.state.view import View
from stackd.gitops.git.remote import repository_name
from stackd.gitops.snapshot import SourceSnapshot
from stackd.manager.core.interfaces import OffLoop
from stackd.spec.named_environment import NamedEnvironment


async def moved_stacks(view: View, name: str, snapshot: SourceSnapshot, missing: Set[str], off_loop: OffLoop) -> dict[str, str]:
    """Return the new source of those `missing` stacks that have one. The commit itself is read, because that source may see it
    much later. Repositories are compared by name, since one has several URLs.
    """
    if (source := view.sources.get(name)) is None or source.preview_of is not None or snapshot.names_at is None:
        return {}
    moved: dict[str, str] = {}
    for other in [one for one in view.sources.values() if one.kind is SourceKind.GIT and one.name != name]:
        if other.preview_of is None and repository_name(other.location) == repository_name(source.location):
            names = await off_loop(snapshot.names_at, other.path, NamedEnvironment(other.environment, other.suffix))
            moved |= dict.fromkeys(sorted(missing & names), other.name)
    return moved
