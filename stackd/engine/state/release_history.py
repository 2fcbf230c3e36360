"""Lookups in the releases of stacks: the current one, the rollback targets and their content (design/061). No I/O.

A stack without stored releases, as after an upgrade, has those that the revisions imply.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence, Set
from itertools import islice

from msgspec.structs import replace

from stackd.base.ids import ManifestDigest
from stackd.base.time import Instant
from stackd.engine.state.manifest import ServiceManifest, StackManifest, manifest_of
from stackd.engine.state.model import Revision
from stackd.engine.state.releases import Release
from stackd.engine.state.values import Owner, RevisionState
from stackd.engine.state.view import View
from stackd.spec.digest import spec_digest

TARGETS_KEPT = 2
"""Number of earlier releases that worked which a stack keeps at any age and size."""

SUBJECT_MAX = 120
"""Characters of a commit's subject that a release repeats. One commit may bring hundreds of releases."""


def releases_of(view: View, stack: str) -> list[Release]:
    """Return the releases of a stack, oldest first."""
    return release_histories(view, (stack,))[stack]


def release_histories(view: View, stacks: Iterable[str]) -> dict[str, list[Release]]:
    """Return `releases_of` for several stacks, with at most one pass over the revisions."""
    found = {name: view.stored_releases(name) for name in stacks}
    unstored = {name for name, history in found.items() if not history and name in view.stacks}
    return found | _implied_releases(view, unstored) if unstored else found


def current_release(view: View, stack: str) -> Release | None:
    """Return the release that a stack was last given, or None if the stack doesn't exist or has none."""
    history = releases_of(view, stack) if stack in view.stacks else []
    return history[-1] if history else None


def has_failed_release(view: View, stack: str) -> bool:
    """Return True if a stack's current release has ended without working, so that a manual change may be what keeps it up."""
    release = current_release(view, stack)
    return release is not None and not release.has_worked and release.state is not RevisionState.ROLLING


def rollback_targets(view: View, history: Sequence[Release]) -> Iterator[Release]:
    """Yield the releases to which repeated rollbacks of a stack return: those that worked, newest first, each content once.
    Releases that an earlier rollback has passed over stay rejected.
    """
    if len(history) < 2:
        return
    seen, limit = [_content(view, history[-1].manifest), None], history[-1].number
    for release in reversed(history):
        if release.number > limit:
            continue
        limit = release.restores or limit
        if release.has_worked and not release.is_undone and (content := _content(view, release.manifest)) not in seen:
            seen.append(content)
            yield release


def needed_releases(view: View, history: Sequence[Release]) -> list[Release]:
    """Return the releases that an existing stack never loses: the current one, the last that worked, and its next targets."""
    worked = [release for release in history[:-1] if release.has_worked]
    return [*history[-1:], *worked[-TARGETS_KEPT:], *islice(rollback_targets(view, history), TARGETS_KEPT)]


def releases_with(view: View, history: Sequence[Release], stack: StackManifest) -> list[Release]:
    """Return the releases in `history` that have the content of `stack`, whichever source or file they came from."""
    content = replace(stack, owner=Owner())
    return [one for one in history if _content(view, one.manifest) == content]


def lacks_migrations(history: Sequence[Release], same: Sequence[Release]) -> bool:
    """Return True if a rollback with data has undone the `same` content, and neither it nor a new release has worked since."""
    undone = max((one.number for one in same if one.is_undone), default=0)
    later = (one for one in history if one.number > undone and one.has_worked and not one.is_undone)
    return bool(undone) and not any(one in same or not one.restores for one in later)


def restorable_manifest(view: View, target: Release, last: Release) -> StackManifest | None:
    """Return the definition that returns a stack from its `last` release to `target`. The stack stays with its source."""
    if (row := view.manifests.get(target.manifest)) is None:
        return None
    stack = view.stacks.get(target.stack)
    owner = (
        stack.owner
        if stack is not None
        else replace(row.stack.owner, source=last.source if last.source in view.sources else "")
    )
    return row.stack if row.stack.owner.source == owner.source else replace(row.stack, owner=owner)


def _content(view: View, manifest: ManifestDigest) -> StackManifest | None:
    row = view.manifests.get(manifest)
    return replace(row.stack, owner=Owner()) if row is not None else None


def definition_of(view: View, stack: StackManifest) -> str:
    """Return a digest of what a stack's files say. It stays the same if the file or an image's tag is moved."""

    def unpinned(service: ServiceManifest) -> ServiceManifest:
        row = view.specs.get(service.spec)
        if row is None or not row.spec.container.digest:
            return service
        return replace(service, spec=spec_digest(replace(row.spec, container=replace(row.spec.container, digest=""))))

    return manifest_of(replace(stack, owner=Owner(), services=tuple(map(unpinned, stack.services)))).digest


def release_images(view: View, release: Release) -> dict[str, str]:
    """Return the image of each service of a release, by the service's key in the stack file."""
    row = view.manifests.get(release.manifest)
    specs = ((one.name, view.specs.get(one.spec)) for one in (row.stack.services if row is not None else ()))
    return {name: found.spec.container.image for name, found in specs if found is not None}


def next_release(view: View, history: Sequence[Release], stack: str, manifest: ManifestDigest, revision: Revision) -> Release:
    """Return the release that `revision` adds to a stack's `history`. A rollback keeps the commit of what it restores."""
    content = _content(view, manifest) if revision.back_from or revision.is_partial else None
    same = releases_with(view, history, content) if content is not None else []
    earlier = max(same, key=lambda one: (one.has_worked, one.number), default=None)
    origin = earlier or revision
    return Release(
        stack=stack,
        number=history[-1].number + 1 if history else 1,
        manifest=manifest,
        revision=revision.id,
        source=revision.source,
        label=origin.label,
        author=origin.author,
        subject=origin.subject[:SUBJECT_MAX],
        principal=revision.principal,
        created_at=revision.created_at,
        restores=earlier.restores or earlier.number if earlier is not None and revision.back_from else 0,
    )


def as_replaced(release: Release, at: Instant) -> Release:
    """Return a release after its stack has got another one, or was removed."""
    if release.state is RevisionState.ROLLING:
        release = replace(release, state=RevisionState.SUPERSEDED, finished_at=at)
    return replace(release, replaced_at=release.replaced_at or at)


def _implied_releases(view: View, stacks: Set[str]) -> dict[str, list[Release]]:
    """Derive releases from the retained revisions. Each has the result of its revision, or of a later one that converged."""
    found: dict[str, list[Release]] = {name: [] for name in stacks}
    for revision in sorted(view.revisions.values(), key=lambda row: (row.created_at, row.id)):
        for name, manifest in zip(revision.stacks, revision.manifests, strict=False):
            if name in stacks and _belongs_to(view, revision, name):
                _replay(view, found[name], name, manifest, revision)
    return found


def _belongs_to(view: View, revision: Revision, name: str) -> bool:
    """Return False for a revision of an unrelated stack that had the same name: a preview, or one of another owner."""
    stack = view.stacks.get(name)
    assert stack is not None
    is_related = revision.source == stack.owner.source and not (revision.is_preview or stack.preview)
    return is_related or stack.created_at <= revision.created_at


def _replay(view: View, history: list[Release], stack: str, manifest: ManifestDigest, revision: Revision) -> None:
    if not history or (history[-1].manifest != manifest and stack not in revision.left):
        release = replace(next_release(view, history, stack, manifest, revision), is_undone=revision.is_undone)
        result = history[-1] if history and _inherits_failure(view, history[-1], manifest, revision) else revision
        history[-1:] = [as_replaced(one, revision.created_at) for one in history[-1:]]
        history.append(replace(release, state=result.state, finished_at=revision.finished_at, cause=result.cause))
        return
    has_all_run = revision.state is RevisionState.CONVERGED and revision.covers_all_services and revision.changed is None
    if has_all_run and history[-1].manifest == manifest and not history[-1].has_worked:
        history[-1] = replace(history[-1], state=revision.state, finished_at=revision.finished_at, cause=None)


def _inherits_failure(view: View, before: Release, manifest: ManifestDigest, revision: Revision) -> bool:
    """Return True if a revision was judged only by the services that it changed, and kept the one that had failed before."""
    if revision.covers_all_services or not revision.finished_at or before.state is not RevisionState.FAILED:
        return False
    failed, old, new = view.revisions.get(before.revision), _content(view, before.manifest), _content(view, manifest)
    if failed is None or old is None or new is None:
        return False
    return any(one in new.services and failed.message.startswith(f"{old.name}_{one.name}: ") for one in old.services)
