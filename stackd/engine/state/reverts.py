"""Writes the record that the release of an automatic revert has (design/061)."""

from __future__ import annotations

from msgspec.structs import replace

from stackd.base.ids import RevisionId
from stackd.engine.state.draft import Draft
from stackd.engine.state.releases import Revert


def record_revert(draft: Draft, stack: str, revision: RevisionId, revert: Revert) -> None:
    """Add `revert` to the release that `revision` has just given a stack, if any."""
    for release in draft.stored_releases(stack)[-1:]:
        if release.revision == revision:
            draft.put(replace(release, revert=revert))


def settle_revert(draft: Draft, stack: str, service: str = "") -> None:
    """Keep a reverted stack, or only its `service`, on the old version even if that doesn't start."""
    for release in draft.stored_releases(stack)[-1:]:
        if release.revert is None or not release.may_reinstate:
            continue
        displaced: tuple[str, ...] = ()
        if service:
            displaced = tuple(key for key in release.revert.displaced if draft.full_service_name(stack, key) != service)
        draft.put(replace(release, revert=replace(release.revert, displaced=displaced)))
