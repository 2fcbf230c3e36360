"""Derives releases from revisions, for stacks that have no stored ones, as after an upgrade from 1.1. No I/O."""

from __future__ import annotations

from collections.abc import Set

from msgspec.structs import replace

from stackd.base.ids import ManifestDigest
from stackd.engine.state.model import Revision
from stackd.engine.state.model.releases import Release
from stackd.engine.state.releases.records import as_replaced, content_of, next_release
from stackd.engine.state.values import RevisionState
from stackd.engine.state.view import View


def implied_releases(view: View, stacks: Set[str]) -> dict[str, list[Release]]:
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
    failed, old, new = view.revisions.get(before.revision), content_of(view, before.manifest), content_of(view, manifest)
    if failed is None or old is None or new is None:
        return False
    return any(one in new.services and failed.message.startswith(f"{old.name}_{one.name}: ") for one in old.services)
