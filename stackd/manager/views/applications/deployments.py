"""Finds what a source has done with one commit, as far as a user may see that. No I/O."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence, Set
from functools import partial

from stackd.api.control.applications import Deployment, DeploymentRequest
from stackd.api.control.history import HistoryEntryView, find_entry
from stackd.api.control.releases import StackReleaseView
from stackd.api.control.revisions import RevisionView
from stackd.base.time import Instant
from stackd.engine.state.limited_access import LimitedAccess
from stackd.engine.state.releases.history import release_histories
from stackd.engine.state.sources.builds import builds_of
from stackd.engine.state.sources.progress import stacks_of_source
from stackd.engine.state.sources.promotion import revisions_of
from stackd.engine.state.values.user_limits import StackLimit
from stackd.engine.state.view import View
from stackd.manager.auth.scope_filter import is_visible
from stackd.manager.views.applications.offers import (
    FindProblems,
    may_return_to_release,
    may_return_to_revision,
    stacks_to_roll_back,
    waiting_commit,
)
from stackd.manager.views.applications.steps import steps_of
from stackd.manager.views.contained import placeholder
from stackd.manager.views.releases.history import release_view
from stackd.manager.views.releases.revisions import passed_view, revision_view
from stackd.manager.views.sources.commits import error_for_stacks
from stackd.manager.views.sources.history_entries import EntryQuery, history_entries

RELEASES_LISTED = 20


def find_deployment(
    view: View, request: DeploymentRequest, limit: StackLimit | None, now: Instant, find_problems: FindProblems
) -> Deployment:
    if not request.commit:
        return Deployment()
    entries = list(_entries(view, request))
    stacks = stacks_of_source(view, request.source)
    if not request.source:
        stacks = {stack.name for stack in view.stacks.values() if not stack.owner.source}
    is_whole = True
    if limit is not None:
        stacks = set(filter(limit.covers, stacks))
        access = LimitedAccess(view, limit)
        is_whole = all(is_visible(access, entry) for entry in entries)
    if not is_whole:
        entries = [_undeployed_part(view, entry, stacks) for entry in entries[:1] if _leaves_out(entry, stacks)]
    releases = [] if entries and is_whole else _releases(view, request, stacks)
    shown = [*entries, *releases]
    whole = _history_entry(view, entries[0], limit, now) if entries and is_whole else None
    return Deployment(
        items=tuple(entries),
        releases=tuple(releases),
        built_stacks=tuple(sorted(_built_stacks(view, request, shown) & stacks)),
        steps=steps_of(view, shown[0], stacks, whole) if shown else (),
        entry=whole,
        waiting_commit=waiting_commit(view, request.source, request.commit, stacks, now) if stacks or limit is None else "",
        stacks_to_roll_back=stacks_to_roll_back(view, _steps_of_first(shown, whole), find_problems),
        may_return=_may_return(view, entries, releases, whole),
    )


def _steps_of_first(shown: Sequence[RevisionView], whole: HistoryEntryView | None) -> Sequence[RevisionView]:
    if whole is None:
        return shown[:1]
    return [step for step in shown if step.id in whole.revisions]


def _may_return(
    view: View, entries: Sequence[RevisionView], releases: Sequence[StackReleaseView], whole: HistoryEntryView | None
) -> bool:
    if entries:
        return may_return_to_revision(view, entries[0], whole)
    return bool(releases) and may_return_to_release(view, releases[0])


def _history_entry(view: View, revision: RevisionView, limit: StackLimit | None, now: Instant) -> HistoryEntryView | None:
    query = EntryQuery(source=revision.source, commit=revision.commit)
    if limit is not None:
        query = query._replace(is_visible=partial(is_visible, LimitedAccess(view, limit)))
    return find_entry(revision, history_entries(view, query, now))


def _entries(view: View, request: DeploymentRequest) -> Iterator[RevisionView]:
    """Yield a commit's entries, newest first. Rollbacks come last: one of a stack has the commit that it undoes."""
    history = reversed(revisions_of(view, request.source))
    revisions = [row for row in history if row.id == request.id or row.label.startswith(request.commit)]
    revisions.sort(key=lambda row: row.id != request.id)
    late = [row for row in revisions if row.kind.is_rollback and row.id != request.id]
    yield from (revision_view(view, row) for row in revisions if row not in late)
    if (status := view.source_statuses.get(request.source)) is not None:
        yield from (passed_view(view, status.name, entry) for entry in status.passed if entry.commit.startswith(request.commit))
    yield from (revision_view(view, row) for row in late)


def _leaves_out(entry: RevisionView, stacks: Set[str]) -> bool:
    if not entry.id:
        return bool(stacks)
    return not stacks.isdisjoint((*entry.left, *(build.stack for build in entry.builds)))


def _undeployed_part(view: View, entry: RevisionView, stacks: Set[str]) -> RevisionView:
    """Describe a commit that hasn't reached `stacks`, without anything about the source's other stacks."""
    status = view.source_statuses.get(entry.source)
    result = "waiting" if status is not None and status.seen == entry.commit else "overtaken"
    message = ""
    if entry.result == "refused":
        result = entry.result
        message = error_for_stacks(view, entry.message, stacks)
    builds = tuple(build for build in entry.builds if build.stack in stacks)
    is_own = bool(entry.id or builds)  # otherwise the commit may be about other stacks alone
    return placeholder(
        RevisionView,
        commit=entry.commit,
        source=entry.source,
        tag=entry.tag,
        author=entry.author if is_own else "",
        subject=entry.subject if is_own else "",
        deployed_at=entry.deployed_at,
        result=result,
        message=message,
        builds=builds,
    )


def _releases(view: View, request: DeploymentRequest, stacks: Iterable[str]) -> list[StackReleaseView]:
    """Return the releases that a commit has brought, beginning with the requested one and then with failures."""
    histories = release_histories(view, sorted(stacks))
    found = []
    for history in histories.values():
        own = [release for release in history if release.source == request.source and release.label.startswith(request.commit)]
        requested = [release for release in own if release.revision == request.id]
        deployed = [release for release in own if not release.restores]
        found += (requested or deployed or own)[-1:]
    found.sort(key=lambda release: (release.revision != request.id, release.has_worked))
    return [release_view(view, histories[release.stack], release) for release in found[:RELEASES_LISTED]]


def _built_stacks(view: View, request: DeploymentRequest, entries: Sequence[RevisionView]) -> set[str]:
    builds = builds_of(view, request.source)
    building = {build.stack for build in builds}
    found = {build.stack for build in builds if build.commit.startswith(request.commit)}
    for entry in entries:
        found.update(build.stack for build in entry.builds)
        found.update(building.intersection((*(entry.changed or ()), *entry.left)))
    if not found and any(entry.result == "overtaken" for entry in entries):
        return building  # only the builder remembers a build that a newer commit has interrupted
    return found
