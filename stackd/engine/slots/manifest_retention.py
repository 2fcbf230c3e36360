"""Retention of the stack definitions, task specs, configs and secrets of recent deployments, for diffs and reverts.

Secrets stay encrypted. A replaced secret is deleted for good once no retained deployment references it.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Set
from itertools import filterfalse

import msgspec

from stackd.base.ids import BlobDigest, ManifestDigest, SpecDigest
from stackd.engine.state.dirty import CONTENT
from stackd.engine.state.draft import Draft
from stackd.engine.state.manifest import Manifest, StackManifest
from stackd.engine.state.model import Revision
from stackd.engine.state.values import RevisionState
from stackd.engine.state.view import View

REVISIONS_KEPT_WHOLE = 50
"""Number of recent deployments, across all GitOps sources, whose full stack definitions are retained for diffs and reverts."""

KEPT_BYTES = 16 * 1024 * 1024
"""Maximum size of the specs, configs and secrets retained only for reverting to past deployments, in bytes. Every manager holds
them in memory and in snapshots.
"""

KEPT_FILES_BYTES = 1024**3
"""Maximum size of the files mounted from git that are retained only for reverting to past deployments, in bytes. Every manager
stores them on disk.
"""

SPEC_BYTES = 1024
"""Estimated size of one task spec or stack definition, in bytes. Used to limit the data retained for past deployments."""


def retain_manifests(draft: Draft, needed: Set[str], specs: set[SpecDigest], blobs: set[BlobDigest]) -> set[SpecDigest]:
    """Protect the task specs and config or secret data of recent deployments from garbage collection by adding their digests to
    `specs` and `blobs`. Delete the stack definitions of older deployments, and return the task specs that only they used.

    The revisions in `needed` are exempt from all limits.
    """
    kept: set[ManifestDigest] = set()
    expired: set[SpecDigest] = set()
    left, left_on_disk = KEPT_BYTES, KEPT_FILES_BYTES
    files = _files_of(draft, specs)
    revisions = [row for row in draft.revisions.values() if row.manifests]
    revisions.sort(key=lambda row: (row.created_at, row.id), reverse=True)
    for number, revision in enumerate(revisions):
        new = list(filter(None, map(draft.manifests.get, filterfalse(kept.__contains__, revision.manifests))))
        more_specs = {one.spec for row in new for one in row.stack.services} - specs
        more_blobs = {digest for row in new for digest in contents_of(draft, row.stack)} - blobs
        left -= SPEC_BYTES * (len(new) + len(more_specs)) + sum(_size(draft, digest) for digest in more_blobs)
        more_files = {name: size for name, size in _files_of(draft, more_specs).items() if name not in files}
        left_on_disk -= sum(more_files.values())
        if revision.id not in needed and (number >= REVISIONS_KEPT_WHOLE or left < 0 or left_on_disk < 0):
            left = -1  # drop all older revisions too, so that the history has no gaps
            draft.put(msgspec.structs.replace(revision, manifests=()))
            _judge_again(draft, revision)
            expired |= more_specs
            continue
        kept.update(row.digest for row in new)
        specs |= more_specs
        blobs |= more_blobs
        files |= more_files
    for row in list(draft.manifests.values()):
        if row.digest not in kept and entry_has_space(draft):
            draft.delete(Manifest, row.digest)
    return expired


def _judge_again(draft: Draft, revision: Revision) -> None:
    """Have the next step check the result of a deployment that is in progress or has failed. Without its definitions, a service
    that a later deployment has touched counts as replaced, which may end it.
    """
    if revision.state not in (RevisionState.CONVERGED, RevisionState.SUPERSEDED):
        for stack in revision.stacks:
            draft.unfilled.update((service.id, None) for service in draft.services_of_stack(stack)[:1])


def entry_has_space(draft: Draft) -> bool:
    """Return True if the Raft log entry being built has room. Otherwise schedule garbage collection to continue in the next
    entry.
    """
    if draft.full:
        draft.more[CONTENT] = None
    return not draft.full


def contents_of(view: View, stack: StackManifest) -> Iterator[BlobDigest]:
    """Yield the digests of the configs and secrets that a stack defines or that its specs reference."""
    yield from (one.digest for one in (*stack.configs, *stack.secrets) if one.digest)
    for service in stack.services:
        if (row := view.specs.get(service.spec)) is not None:
            yield from (ref.digest for ref in (*row.spec.container.configs, *row.spec.container.secrets) if ref.digest)


def _files_of(view: View, specs: Iterable[SpecDigest]) -> dict[str, int]:
    """Return the size in bytes of each file or directory that the task specs mount from a git repository, keyed by the ID of
    its content.
    """
    rows = (view.specs.get(digest) for digest in specs)
    mounts = (mount for row in rows if row is not None for mount in row.spec.container.mounts)
    return {mount.content: mount.size_bytes for mount in mounts if mount.content}


def _size(view: View, digest: BlobDigest) -> int:
    row = view.blobs.get(digest)
    return len(row.data) if row is not None else 0
