"""Finds what a commit has cost: the stacks and services that it has removed, and the warnings that it has brought. No I/O."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import zip_longest

from stackd.api.control.commits import RemovalView
from stackd.engine.state.model import Revision
from stackd.engine.state.model.releases import Release
from stackd.engine.state.releases.records import content_of
from stackd.engine.state.sources.progress import progress_of
from stackd.engine.state.sources.promotion import revisions_of
from stackd.engine.state.values.pending_changes import NewWarning
from stackd.engine.state.values.revision_kind import RevisionKind
from stackd.engine.state.view import View


def removals_of(view: View, source: str, commit: str) -> tuple[RemovalView, ...]:
    """Return what the deployments of a commit have removed, by stack."""
    removals: dict[str, RemovalView] = {}
    for revision in revisions_of(view, source):
        if revision.label == commit and revision.kind is RevisionKind.DEPLOYMENT:
            removals |= {removal.stack: removal for removal in _removals(view, revision)}
    return tuple(removals[stack] for stack in sorted(removals))


def _removals(view: View, revision: Revision) -> Iterator[RemovalView]:
    for stack in set(revision.changed or ()):
        history = view.stored_releases(stack)
        for release, successor in zip_longest(history, history[1:]):
            if release.replaced_at != revision.created_at:
                continue
            services = _services(view, release)
            if successor is None or successor.revision != revision.id:
                yield RemovalView(stack=stack, services=tuple(sorted(services)), is_whole=True)
            elif successor.manifest in view.manifests and (lost := services - _services(view, successor)):
                yield RemovalView(stack=stack, services=tuple(sorted(lost)))


def _services(view: View, release: Release) -> set[str]:
    content = content_of(view, release.manifest)
    if content is None:
        return set()
    return {f"{release.stack}_{service.name}" for service in content.services}


def new_warnings_of(view: View, source: str, commit: str) -> list[NewWarning]:
    """Return the warnings about a source's files that first appeared with a commit."""
    warnings = progress_of(view.source_statuses.get(source)).new_warnings
    return [warning for warning in warnings if warning.commit == commit]
