"""Finds the folders from git that a commit has two stacks share, although each would get its own copy (design/volumes). Pure.

It takes all stacks of the commit, which one source deploys to one environment, so it is no finder of a single definition.
"""

from __future__ import annotations

import posixpath
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from pathlib import PurePosixPath
from typing import NamedTuple

from stackd.engine.state.view import View
from stackd.manager.deploy.present_versions import PresentVersions
from stackd.manager.views.hazards.definitions import Definition, written_definition
from stackd.spec.hazards import Hazard
from stackd.spec.load import LoadedStack


class _Use(NamedTuple):
    """A stack's mount of the `path` of the repository, which its file calls `written`. `volume` is "" for read-only files."""

    stack: str
    written: str
    volume: str
    path: str
    key: str

    @property
    def identity(self) -> tuple[str, str, str]:
        """Return what stays the same if the stacks move within the repository, or rename a service."""
        return self.stack, self.written, self.volume


def split_folder_hazards(view: View, source: str, stacks: Sequence[LoadedStack]) -> dict[str, list[Hazard]]:
    """Return the hazards of the stacks whose new mounts begin such a split, by stack."""
    mounting = (stack for stack in stacks if _mounts_from_git(stack))
    uses = [use for stack in mounting for use in _uses(written_definition(stack.spec, source), stack.file)]
    splits = list(_splits(uses))
    if not splits:
        return {}
    deployed = [use for stack in stacks for use in _deployed_uses(view, stack.spec.name)]
    old_uses = {use.identity for use in deployed}
    old_splits = {frozenset((use.stack, use.written) for use in pair) for pair in _splits(deployed)}
    found: dict[tuple[str, str], Hazard] = {}
    # The first writer's volume is the one to share. A deployed one has data already.
    for writer, other in sorted(splits, key=lambda pair: (pair[0].identity not in old_uses, pair)):
        if frozenset((use.stack, use.written) for use in (writer, other)) in old_splits:
            continue
        for use in (writer, other):
            if use.identity not in old_uses:
                found.setdefault((use.stack, use.path), _hazard(use, writer, other))
    hazards = defaultdict(list)
    for (stack, _), hazard in found.items():
        hazards[stack].append(hazard)
    return hazards


def _mounts_from_git(stack: LoadedStack) -> bool:
    mounts = (mount for service in stack.spec.services for mount in service.task.container.mounts)
    return any(mount.seeded_from or mount.content for mount in mounts)


def _deployed_uses(view: View, name: str) -> Iterator[_Use]:
    if (stack := view.stacks.get(name)) is not None:
        for definition in PresentVersions(view, name).definitions():
            yield from _uses(definition, stack.owner.file)


def _uses(definition: Definition, file: str) -> Iterator[_Use]:
    for service in definition.services:
        for mount in service.task.container.mounts:
            if mount.seeded_from or mount.content:
                written = mount.seeded_from or mount.source
                path = posixpath.normpath(posixpath.join(posixpath.dirname(file), written))
                volume = mount.source if mount.seeded_from else ""
                yield _Use(definition.stack, written, volume, path, f"services.{service.name}.volumes.{mount.target}")


def _splits(uses: Iterable[_Use]) -> Iterator[tuple[_Use, _Use]]:
    """Yield each writable folder with another stack's mount of the same files."""
    by_path = defaultdict(list)
    for use in {use.identity: use for use in uses}.values():
        by_path[use.path].append(use)
    for path, inner_uses in by_path.items():
        around = [use for parent in PurePosixPath(path).parents for use in by_path.get(str(parent), ())]
        for outer in (*inner_uses, *(use for use in around if not _is_project(use))):
            for inner in inner_uses:
                if inner.stack != outer.stack and (inner.volume or outer.volume):
                    yield (outer, inner) if outer.volume else (inner, outer)


def _is_project(use: _Use) -> bool:
    """Return True for a stack's own directory or a parent. As within a stack, mounting it claims nothing inside it."""
    return posixpath.basename(use.written) in (".", "..")


def _hazard(use: _Use, writer: _Use, other: _Use) -> Hazard:
    if writer.path == other.path:
        sharing = (
            f"write `shared` for {other.written} in the mount of {other.stack}, "
            f"and `volumes: {{shared: {{name: {writer.volume}}}}}` at its top level"
        )
    else:
        sharing = "move their services into one stack"
    return Hazard(
        code="volume.split_folder",
        subject=use.path,
        message=f"{writer.stack} mounts {writer.path} from git as writable, but {other.stack} would get its own copy "
        f"of {other.path}, and never see those files",
        choices=(f"to share them, {sharing}", "if nothing writes there, add `:ro` in both", "mount another folder"),
        key=use.key,
    )
