"""The deployment history: lookup and retention of revisions. `revision_results` decides how each one ended."""

from __future__ import annotations

from collections.abc import Iterable

from stackd.base.ids import ManifestDigest
from stackd.base.records import encode
from stackd.engine.state.draft import Draft
from stackd.engine.state.manifest import StackManifest, manifest_of
from stackd.engine.state.model import Revision
from stackd.engine.state.values import RevisionState
from stackd.engine.state.view import View

REVISIONS_KEPT = 100
"""Maximum number of records in the deployment history. The oldest finished deployments are deleted first."""


def latest_revision(view: View, source: str) -> Revision | None:
    """Return the record of the most recent deployment from a GitOps source, or None."""
    return max(
        (revision for revision in view.revisions.values() if revision.source == source),
        key=lambda revision: (revision.created_at, revision.id),
        default=None,
    )


def last_good_revision(view: View, source: str, *, stack: str = "") -> Revision | None:
    """Return the deployment to revert to: the last one from a GitOps source that converged before the current one, and whose
    stack definitions are still stored.

    For manual deployments, only those that include `stack` count. Repeated reverts go further back in the history. A revert
    counts too, so a later failure returns to it and not to the commit that it reverted.
    """
    own = [row for row in view.revisions.values() if row.source == source and (not stack or stack in row.stacks)]
    latest = max(own, key=lambda row: (row.created_at, row.id), default=None)
    same = [row for row in own if latest is not None and row.label == latest.label]
    first = min((row.created_at for row in same), default=0)
    good = [row for row in own if row.created_at < first and row.state is RevisionState.CONVERGED and row.manifests]
    return max(good, key=lambda row: (row.created_at, row.id), default=None)


def has_converged(view: View, source: str, label: str) -> bool:
    """Return True if any deployment of the commit `label` from a GitOps source has converged, and so has run as a whole."""
    return any((row.source, row.label) == (source, label) for row in view.revisions_in(RevisionState.CONVERGED))


def trim_revisions(draft: Draft) -> None:
    """Shorten the deployment history to REVISIONS_KEPT records by deleting the oldest finished ones that no stack
    references.
    """
    surplus = len(draft.revisions) - REVISIONS_KEPT
    if surplus <= 0:
        return
    named = {stack.revision for stack in draft.stacks.values()}
    over = [row for row in draft.revisions.values() if row.finished_at and row.id not in named]
    over.sort(key=lambda row: (row.created_at, row.id))
    for row in over[:surplus]:
        draft.delete(Revision, row.id)


def keep_manifests(draft: Draft, stacks: Iterable[StackManifest]) -> tuple[ManifestDigest, ...]:
    """Store the stack definitions of a deployment, so that a revert can restore them later, and return their digests.

    If they do not fit into the Raft log entry, none are stored, and the deployment cannot be reverted to.
    """
    manifests = [manifest_of(stack) for stack in stacks]
    new = [manifest for manifest in manifests if manifest.digest not in draft.manifests]
    if not draft.grow(sum(len(encode(manifest)) for manifest in new)):
        return ()
    for manifest in new:
        draft.put(manifest)
    return tuple(manifest.digest for manifest in manifests)
