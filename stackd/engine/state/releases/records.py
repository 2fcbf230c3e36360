"""Builds the records of releases, and compares their content (design/releases). No I/O."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from stackd.base.ids import ManifestDigest, RevisionId
from stackd.base.time import Instant
from stackd.base.truncation import truncate_end
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Revision
from stackd.engine.state.model.manifest import StackManifest
from stackd.engine.state.model.releases import Release, Revert
from stackd.engine.state.values import Owner, RevisionState
from stackd.engine.state.values.revision_kind import RevisionKind
from stackd.engine.state.view import View

SUBJECT_MAX = 120
"""Characters of a commit's subject that a release repeats. One commit may bring hundreds of releases."""


def content_of(view: View, manifest: ManifestDigest) -> StackManifest | None:
    """Return a stored definition without the source and file that it came from."""
    row = view.manifests.get(manifest)
    return replace(row.stack, owner=Owner()) if row is not None else None


def releases_with(view: View, history: Sequence[Release], stack: StackManifest) -> list[Release]:
    """Return the releases that define the content of `stack`, from any source or file, or else that served it."""
    content = replace(stack, owner=Owner())
    defining = [release for release in history if content_of(view, release.manifest) == content]
    return defining or releases_that_served(view, history, stack)


def releases_that_served(view: View, history: Sequence[Release], stack: StackManifest) -> list[Release]:
    content = replace(stack, owner=Owner())
    return [release for release in history if release.served and content_of(view, release.served.manifest) == content]


def restored_release(view: View, history: Sequence[Release], stack: StackManifest) -> Release | None:
    """Return the release that a return to `stack` brings back: the last with that content, and if possible one that worked."""
    same = releases_with(view, history, stack)
    return max(same, key=lambda release: (release.is_target, release.has_worked, release.number), default=None)


def next_release(view: View, history: Sequence[Release], stack: str, manifest: ManifestDigest, revision: Revision) -> Release:
    """Return the release that `revision` adds to a stack's `history`. A rollback keeps the commit of what it restores."""
    release = Release(
        stack=stack,
        number=history[-1].number + 1 if history else 1,
        manifest=manifest,
        revision=revision.id,
        source=revision.source,
        label=revision.label,
        author=revision.author,
        subject=truncate_end(revision.subject, SUBJECT_MAX),
        principal=revision.principal,
        created_at=revision.created_at,
    )
    if revision.kind is RevisionKind.DEPLOYMENT:
        return release
    content = content_of(view, manifest)
    if content is None or (earlier := restored_release(view, history, content)) is None:
        return release
    if revision.kind.is_rollback:
        return as_return_to(release, earlier)
    return replace(release, label=earlier.label, author=earlier.author, subject=earlier.subject)


def as_return_to(release: Release, earlier: Release) -> Release:
    """Return the release of a rollback, with the commit and the number of the one that it restores."""
    return replace(
        release,
        label=earlier.label,
        author=earlier.author,
        subject=earlier.subject,
        restores=earlier.restores or earlier.number,
        stayed=earlier.stayed,
    )


def as_replaced(release: Release, at: Instant) -> Release:
    """Return a release after its stack has got another one, or was removed."""
    if release.state is RevisionState.ROLLING:
        release = replace(release, state=RevisionState.SUPERSEDED, finished_at=at)
    return replace(release, replaced_at=release.replaced_at or at)


def record_revert(draft: Draft, stack: str, revision: RevisionId, revert: Revert) -> None:
    """Add `revert` to the release that `revision` has just given a stack, if any."""
    for release in draft.stored_releases(stack)[-1:]:
        if release.revision == revision:
            draft.put(replace(release, revert=revert))


def settle_revert(draft: Draft, stack: str, service: str = "") -> None:
    """Keep a reverted stack, or only its `service`, on the old version even if that doesn't work."""
    for release in draft.stored_releases(stack)[-1:]:
        if release.revert is None or not release.may_reinstate:
            continue
        revert = release.revert
        for key in {*revert.displaced, *revert.compared}:
            if not service or draft.full_service_name(stack, key) == service:
                displaced = tuple(other for other in revert.displaced if other != key)
                revert = replace(revert.without_comparison(key), displaced=displaced)
        draft.put(replace(release, revert=revert))


def settle_comparison(draft: Draft, release: Release, key: str) -> None:
    """Record that the answers of a service give no reason to correct the revert `release`."""
    if release.revert is not None:
        draft.put(replace(release, revert=release.revert.without_comparison(key)))
