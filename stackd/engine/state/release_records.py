"""Builds the records of releases, and compares their content (design/061). No I/O."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from stackd.base.ids import ManifestDigest
from stackd.base.time import Instant
from stackd.engine.state.manifest import StackManifest
from stackd.engine.state.model import Revision
from stackd.engine.state.releases import Release
from stackd.engine.state.values import Owner, RevisionState
from stackd.engine.state.view import View

SUBJECT_MAX = 120
"""Characters of a commit's subject that a release repeats. One commit may bring hundreds of releases."""


def content_of(view: View, manifest: ManifestDigest) -> StackManifest | None:
    """Return a stored definition without the source and file that it came from."""
    row = view.manifests.get(manifest)
    return replace(row.stack, owner=Owner()) if row is not None else None


def releases_with(view: View, history: Sequence[Release], stack: StackManifest) -> list[Release]:
    """Return the releases in `history` that have the content of `stack`, whichever source or file they came from."""
    content = replace(stack, owner=Owner())
    return [one for one in history if content_of(view, one.manifest) == content]


def next_release(view: View, history: Sequence[Release], stack: str, manifest: ManifestDigest, revision: Revision) -> Release:
    """Return the release that `revision` adds to a stack's `history`. A rollback keeps the commit of what it restores."""
    content = content_of(view, manifest) if revision.back_from or revision.is_partial else None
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
