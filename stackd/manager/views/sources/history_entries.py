"""Builds the history's entries from the revisions, the commits that have none, and the healings. No I/O.

A commit's state comes from `commit_result`, which `sync --commit` and the forge's status read too.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence, Set
from functools import partial
from itertools import islice
from typing import NamedTuple

from msgspec.structs import replace

from stackd.api.control.commits import CommitState
from stackd.api.control.history import EntryKind, EntryStackView, HistoryEntryView, entry_of_revision
from stackd.api.control.revisions import EndingView, HealingView, RevisionView
from stackd.api.views import rfc3339
from stackd.base.time import SECOND, Instant
from stackd.engine.state.model import Revision, Source
from stackd.engine.state.releases.history import current_release
from stackd.engine.state.values import SYSTEM, RevisionState
from stackd.engine.state.values.revision_kind import RevisionKind
from stackd.engine.state.view import View
from stackd.manager.views.releases.revisions import healing_view, passed_view, revision_view
from stackd.manager.views.releases.stack_results import rollback_of
from stackd.manager.views.sources.commits import Focus, commit_result, stack_findings

_REJECTED = (CommitState.FAILED, CommitState.ROLLED_BACK)


class EntryQuery(NamedTuple):
    """Selects the entries of `source` whose commit starts with `commit`; "" matches all. `limit` is 0 for all.

    `is_visible` is set for a user who is limited to some stacks.
    """

    source: str = ""
    commit: str = ""
    limit: int = 0
    is_visible: Callable[[RevisionView], bool] | None = None


class _Event(NamedTuple):
    """An entry that is yet to be built. Most are beyond the limit. `build` returns None if the user may not see it."""

    at: Instant
    commit: str
    build: Callable[[], HistoryEntryView | None]


def history_entries(view: View, query: EntryQuery, now: Instant) -> list[HistoryEntryView]:
    """Return the entries, newest first. Overtaken commits follow the commit that took their place, and don't count."""
    history = _History(view, query, now)
    events = [event for event in history.events() if event.commit.startswith(query.commit)]
    events.sort(key=lambda event: event.at)
    built = (entry for event in reversed(events) if (entry := event.build()) is not None)
    pending = list(islice(built, query.limit or None))[::-1]
    overtaken = history.overtaken()
    entries = []
    while pending:
        entry = pending.pop()
        entries.append(entry)
        if entry.kind == EntryKind.COMMIT:
            pending += overtaken.pop((entry.source, entry.commit), [])
    return entries


def with_commit_results(view: View, items: Sequence[RevisionView], query: EntryQuery, now: Instant) -> tuple[RevisionView, ...]:
    """Give each step that has converged the result of its commit's entry, so that no part passes for the whole.

    A step that was rolled back afterwards says so itself, with `rolled_back_by`.
    """
    converged = {item.id for item in items if item.result == CommitState.CONVERGED and not item.rolled_back_by}
    entries = _History(view, query, now).entries_of_steps(converged)
    return tuple(_with_result_of(item, entries.get(item.id)) for item in items)


def _with_result_of(step: RevisionView, entry: HistoryEntryView | None) -> RevisionView:
    if entry is None or entry.state == CommitState.CONVERGED:
        return step
    result = CommitState.ROLLING.value if entry.state == CommitState.PAUSED else entry.state  # only an ending says "paused"
    ending = replace(step.ending or EndingView(state=entry.state), state=entry.state)
    return replace(step, result=result, message=entry.message, ending=ending)


def steps_by_entry(revisions: Iterable[Revision]) -> list[list[Revision]]:
    """Group revisions, oldest first. A commit's deployments belong together until their source leaves that commit."""
    groups: list[list[Revision]] = []
    present: dict[str, list[Revision]] = {}
    for revision in revisions:
        is_step = bool(revision.source) and revision.kind is RevisionKind.DEPLOYMENT
        steps = present.get(revision.source)
        if is_step and steps is not None and steps[0].label == revision.label:
            steps.append(revision)
            continue
        groups.append([revision])
        if is_step:
            present[revision.source] = groups[-1]
        elif revision.kind.moves_source:
            present.pop(revision.source, None)
    return groups


class _History:
    def __init__(self, view: View, query: EntryQuery, now: Instant) -> None:
        self._view = view
        self._query = query
        self._now = now
        self._focus = Focus(hides_others=query.is_visible is not None)
        revisions = (row for row in view.revisions.values() if query.source in ("", row.source))
        self._revisions = sorted(revisions, key=lambda row: (row.created_at, row.id))
        self._groups = steps_by_entry(self._revisions)
        self._newest = {steps[0].source: steps for steps in self._groups}
        self._commits = [steps for steps in self._groups if steps[0].source and steps[0].kind is RevisionKind.DEPLOYMENT]
        self._last_attempts = {(steps[0].source, steps[0].label): steps for steps in self._commits}
        self._statuses = [status for status in view.source_statuses.values() if query.source in ("", status.name)]
        self._last_working: dict[str, str] = {}

    def events(self) -> Iterator[_Event]:
        for steps in self._groups:
            yield _Event(steps[0].created_at, steps[0].label, partial(self._deployed, steps))
        for revision in self._revisions:
            for healing in revision.healings:
                yield _Event(healing.at, revision.label, partial(self._healed, revision, healing_view(healing)))
        for status in self._statuses:
            for passed in status.passed:
                shown = passed_view(self._view, status.name, passed)
                if self._query.commit or shown.builds or not shown.newer:
                    yield _Event(passed.at, passed.commit, partial(self._undeployed, shown))

    def entries_of_steps(self, revisions: Set[str]) -> dict[str, HistoryEntryView]:
        """Return the entry of each of `revisions` that is a step of a commit."""
        found: dict[str, HistoryEntryView] = {}
        for steps in self._commits:
            asked = [step.id for step in steps if step.id in revisions]
            if asked and (entry := self._deployed(steps)) is not None:
                found |= dict.fromkeys(asked, entry)
        return found

    def overtaken(self) -> dict[tuple[str, str], list[HistoryEntryView]]:
        """Return the commits that have no place of their own, oldest first, by the source and the commit that took it."""
        found: dict[tuple[str, str], list[HistoryEntryView]] = {}
        if self._query.commit:
            return found
        for status in self._statuses:
            for passed in status.passed:
                shown = passed_view(self._view, status.name, passed)
                if shown.newer and not shown.builds and self._may_show(shown):
                    found.setdefault((status.name, shown.newer), []).append(entry_of_revision(shown))
        return found

    def _may_show(self, revision: RevisionView) -> bool:
        return self._query.is_visible is None or self._query.is_visible(revision)

    def _undeployed(self, commit: RevisionView) -> HistoryEntryView | None:
        if not self._may_show(commit):
            return None
        entry = entry_of_revision(commit)
        source = self._view.sources.get(commit.source)
        if source is None or commit.result != "waiting":
            return entry
        return self._as_commit(entry, source)

    def _healed(self, revision: Revision, healing: HealingView) -> HistoryEntryView | None:
        shown = revision_view(self._view, revision)
        if not self._may_show(shown):
            return None
        return HistoryEntryView(
            kind=EntryKind.HEALING,
            source=shown.source,
            commit=shown.commit,
            tag=shown.tag,
            at=healing.at,
            state=CommitState.CONVERGED.value,
            principal=str(SYSTEM),
            stacks=(EntryStackView(stack=healing.stack, state=CommitState.CONVERGED.value),),
            changes=healing.changes,
        )

    def _deployed(self, steps: Sequence[Revision]) -> HistoryEntryView | None:
        last = steps[-1]
        shown = revision_view(self._view, last)
        if not self._may_show(shown):
            return None
        finished_at = max(step.finished_at for step in steps)
        is_finished = all(step.finished_at for step in steps)
        entry = replace(
            entry_of_revision(shown),
            at=rfc3339(steps[0].created_at),
            revisions=tuple(step.id for step in steps),
            approved_by=", ".join(dict.fromkeys(step.approved_by for step in steps if step.approved_by)),
            duration_seconds=round((finished_at - steps[0].created_at) / SECOND, 1) if is_finished else None,
            is_current=bool(last.source) and self._newest[last.source] is steps,
        )
        entry = replace(entry, stacks=tuple(self._released_stacks(steps, entry)))
        if last.kind is RevisionKind.STACK_RETRY:
            entry = replace(entry, kind=EntryKind.RETRY)
        source = self._view.sources.get(last.source)
        if source is not None and self._last_attempts.get((last.source, last.label)) is steps:
            entry = self._as_commit(entry, source)
            entry = replace(entry, is_last_working=self._find_last_working(source) == last.id)
        return replace(entry, is_retry=entry.state in _REJECTED)

    def _released_stacks(self, steps: Sequence[Revision], entry: HistoryEntryView) -> Iterator[EntryStackView]:
        """Yield a line for each stack that `steps` have changed, with the result of its release if that is still stored."""
        for stack, revision in sorted({stack: step.id for step in steps for stack in step.changed or ()}.items()):
            history = self._view.stored_releases(stack)
            release = next((release for release in reversed(history) if release.revision == revision), None)
            if release is None:
                yield EntryStackView(stack=stack, state=entry.state, revision=revision)
                continue
            state = release.state if rollback_of(history, release) is None else RevisionState.ROLLED_BACK
            yield EntryStackView(
                stack=stack,
                state=state.value,
                message=release.cause.message if release.cause is not None else "",
                revision=revision,
                is_current=release == current_release(self._view, stack),
            )

    def _as_commit(self, entry: HistoryEntryView, source: Source) -> HistoryEntryView:
        """Give an entry the state of its whole commit, with a line for each stack that the commit has changed."""
        result = commit_result(self._view, source, entry.commit, self._now, self._focus)
        lines = {line.stack: line for line in entry.stacks}
        for stack, found in stack_findings(self._view, source, result, self._now, self._focus).items():
            line = lines.get(stack) or EntryStackView(stack=stack, state="")
            message = "" if found.state is CommitState.CONVERGED else found.message
            lines[stack] = replace(line, state=_entry_state(found.state), message=message)
        state = _entry_state(result.state)
        if result.ending is not None and result.ending.state == CommitState.FAILED:
            state = CommitState.FAILED.value  # one service has failed, while others are still being updated
        return replace(
            entry,
            state=state,
            message=entry.message if state == entry.state == CommitState.ROLLING else result.message,
            earlier_state=entry.earlier_state if result.state is CommitState.ROLLED_BACK else "",
            stacks=tuple(lines[stack] for stack in sorted(lines)),
        )

    def _find_last_working(self, source: Source) -> str:
        """Return the ID of the last step of a source's newest converged commit, or ""."""
        if source.name not in self._last_working:
            steps = (steps[-1] for steps in reversed(self._commits) if steps[-1].source == source.name)
            worked = (step.id for step in steps if not step.is_undone and self._has_converged(source, step.label))
            self._last_working[source.name] = next(worked, "")
        return self._last_working[source.name]

    def _has_converged(self, source: Source, commit: str) -> bool:
        return commit_result(self._view, source, commit, self._now).state is CommitState.CONVERGED


def _entry_state(state: CommitState) -> str:
    """Return the history's word for a commit's state. It doesn't tell a wait for time from one for a person."""
    if state in (CommitState.PENDING, CommitState.BLOCKED):
        return "waiting"
    return state.value
